//! `scripts/prove`: the table in the documents matches the records, and the records match what ran.

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, Output};
use tidy::root;

#[test]
fn table_of_evidence_matches_the_records() {
    let output = Command::new(root().join("scripts/prove")).arg("--check").output().unwrap();
    assert!(output.status.success(), "{}", text_of(&output));
}

fn text_of(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr)
}

/// Three crates, of which `top` depends on `base`, and a suite whose second part runs `$FAULT`.
const SETUP: &str = r#"
mkdir -p scripts docs/internals target tests/evidence {top,base,other}/{src,tests}
cp "$SOURCE/scripts/prove" scripts/
cp "$SOURCE/docs/internals/evidence.md" docs/internals/
printf '%s\n' '## Steps' 'Run this:' '```sh' 'true' '```' 'It is done.' >guide.md
cp "$SOURCE"/{.gitignore,rust-toolchain.toml} .
cat >Cargo.toml <<'END'
[workspace]
resolver = "3"
members = ["top", "base", "other"]
[workspace.package]
version = "0.1.0"
END
for crate in top base other; do
  echo "package = { name = '$crate', edition = '2024', version.workspace = true }" >$crate/Cargo.toml
  touch $crate/src/lib.rs
done
echo 'dependencies.base.path = "../base"' >>top/Cargo.toml
cargo generate-lockfile --offline
cat >tests/evidence/suites <<'END'
suite seeds parts=3 crates=top paths=top/tests guides=guide.md about=all \
  counts='/ seeds/p' build='${BUILD:-}' \
  run='printf $part >>target/ran; [ $part != 2 ] || eval "${FAULT:-}"; echo 700 seeds, 0 lost'
END
git init
git config user.name test
git config user.email test@example.org
git add .
git commit -m start
"#;

struct Repository(PathBuf);

impl Repository {
    fn new(name: &str) -> Self {
        let folder = format!("holdfast-prove-{name}-{}", std::process::id());
        let repository = Self(std::env::temp_dir().join(folder));
        fs::create_dir(&repository.0).unwrap();
        repository.succeeds(SETUP);
        repository
    }

    fn shell(&self, script: &str) -> Output {
        let mut command = Command::new("bash");
        command.args(["-ec", script]).current_dir(&self.0).process_group(0);
        command.env("SOURCE", root()).env("GIT_CONFIG_GLOBAL", "/dev/null");
        // In a git hook, these name the real repository.
        command.env_remove("GIT_DIR").env_remove("GIT_INDEX_FILE").env_remove("GIT_WORK_TREE");
        command.output().unwrap()
    }

    #[track_caller]
    fn succeeds(&self, script: &str) -> String {
        let output = self.shell(script);
        assert!(output.status.success(), "{script}: {}", text_of(&output));
        text_of(&output)
    }

    #[track_caller]
    fn fails(&self, script: &str) -> String {
        let output = self.shell(script);
        assert!(!output.status.success(), "{script}: {}", text_of(&output));
        text_of(&output)
    }

    /// The numbers of the parts that have started since the last call.
    fn started(&self) -> String {
        self.succeeds("touch target/ran; cat target/ran; rm target/ran")
    }

    fn row(&self) -> String {
        self.succeeds("grep '^| `seeds`' docs/internals/evidence.md")
    }
}

impl Drop for Repository {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

#[test]
fn failed_part_is_recorded_and_only_it_is_repeated() {
    let repository = Repository::new("failure");
    repository.fails("FAULT='echo 5 seeds, 1 lost; exit 1' scripts/prove");
    assert_eq!(repository.started(), "123");
    assert!(
        repository
            .row()
            .contains("| **1 failed**, 2 passed | passed 2 of 3 | 1,405 seeds, 1 lost |")
    );
    assert_eq!(repository.fails("scripts/prove --status"), "seeds-2: failed\n");

    repository.succeeds("scripts/prove; scripts/prove --check");
    assert_eq!(repository.started(), "2");
    assert!(repository.row().contains("| 3 passed | passed 3 of 4 | 2,100 seeds, 0 lost |"));

    // A part that is named runs although it is current, and fails if it tests nothing.
    repository.fails("FAULT='echo $attempt >target/attempt; exit 0' scripts/prove seeds-2");
    assert_eq!(repository.succeeds("cat target/attempt"), "3\n");
    assert_eq!(repository.started(), "2");
    assert!(repository.fails("scripts/prove seeds-4").contains("unknown part"));
    repository.succeeds("rm tests/evidence/records/seeds-2");
    assert!(repository.fails("scripts/prove --check").contains("differs from the records"));
}

#[test]
fn killed_run_continues_with_the_interrupted_part() {
    let repository = Repository::new("kill");
    for signal in ["TERM", "KILL"] {
        repository.fails(&format!("FAULT='kill -{signal} 0' scripts/prove"));
        assert!(repository.row().contains("| 1 passed, 2 without a record |"));
    }
    repository.succeeds("scripts/prove seeds");
    assert_eq!(repository.started(), "12223");
}

#[test]
fn record_is_current_until_its_code_or_its_command_changes() {
    let repository = Repository::new("stale");
    repository.succeeds("scripts/prove; touch top/README.md other/new; git add .; git commit -m a");
    repository.succeeds("sed -i s/0.1.0/0.2.0/ Cargo.toml Cargo.lock; scripts/prove --status");
    // Tests count only if the suite names them.
    repository.succeeds("touch base/tests/new.rs base/src/tests.rs; scripts/prove --status");
    repository.fails("touch top/tests/new.rs; scripts/prove --status");
    repository.succeeds("git clean --force -d");
    for change in [
        "sed -i s/700/800/ tests/evidence/suites",
        "echo '[profile.dev]' >>Cargo.toml",
        "echo >>base/src/lib.rs",
    ] {
        repository.succeeds(&format!("git checkout .; {change}"));
        assert!(repository.fails("scripts/prove --status").contains("the code has changed"));
    }
    repository.succeeds("git commit -am b; scripts/prove");
    assert_eq!(repository.started(), "123123");
}

#[test]
fn record_is_current_until_an_example_in_its_guide_changes() {
    let repository = Repository::new("guide");
    repository.succeeds("scripts/prove; sed -i 's/Run/Type/; s/done/over/' guide.md");
    repository.succeeds("scripts/prove --status");
    for change in ["s/true/false/", "s/Steps/Commands/"] {
        repository.succeeds(&format!("git checkout guide.md; sed -i {change} guide.md"));
        assert!(repository.fails("scripts/prove --status").contains("the code has changed"));
    }
    assert!(repository.fails("scripts/prove").contains("guide.md"));
    assert_eq!(repository.started(), "123");
}

#[test]
fn only_committed_code_that_builds_gets_a_record() {
    let repository = Repository::new("dirty");
    assert!(repository.fails("BUILD=false scripts/prove seeds-1").contains("build failed"));
    assert!(repository.fails("touch other/new; scripts/prove").contains("other/new"));
    assert_eq!(repository.started(), "");
    let message = repository.fails("rm other/new; FAULT='touch base/new' scripts/prove seeds-2");
    assert!(message.contains("changed while it ran"), "{message}");
    assert_eq!(repository.succeeds("ls tests/evidence/records"), "");
}
