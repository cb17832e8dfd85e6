//! The script with which `holdfast claim move` copies files, on two directories of this machine.

use e2e::unused_dir;
use std::fs;
use std::io::{BufRead as _, BufReader, Read as _};
use std::path::PathBuf;
use std::process::{Child, ChildStdout, Command, Stdio};

const SCRIPT: &str = include_str!("../../../cli/src/claim/copy.sh");

const FILES: &str = r#"
mkdir -m 2750 db; seq 9999 >db/rows; seq 5 >db/other; seq 7 >deleted; seq 3 >becomes-directory
ln db/rows linked; echo same >first; ln first second; ln -s db/rows soft; mkfifo pipe
truncate -s 64M sparse; echo end >>sparse
echo odd >$'-a name\nof two lines'
chown -R 999:998 db; chmod 4755 db/other; chown 5:5 .
setfattr -n user.colour -v red db/rows; setfacl -m u:7:r db/rows; setfacl -d -m g:8:rx db
"#;

/// None of these changes a modification time or a size by which rsync would notice it.
const HIDDEN_CHANGES: &str = r"
touch -r db/other ../time; seq 5 -1 1 >db/other; touch -r ../time db/other
cp -p first copy; mv copy second
setfattr -n user.colour -v blue db/rows; setfacl -m u:9:rw db/rows
";
const OTHER_CHANGES: &str =
    "seq 9 >>db/rows; rm deleted becomes-directory; mkdir becomes-directory; echo new >db/new";

/// Everything that must be equal, found by other programs than the script's.
const DESCRIBE: &str = r"
find . -printf '%p %y %U:%G %m %Ts %l\n' | sort
find . -type f -printf '%p %n ' -exec sha256sum {} \; | sort
find . ! -type l -print0 | sort -z | xargs -0 getfattr -d -m -
[ $(stat -c %b sparse) -lt 100 ] && echo sparse
";

/// A running copy from `old` to `new`.
struct Copy {
    dir: PathBuf,
    script: Child,
    output: BufReader<ChildStdout>,
}

impl Copy {
    /// Returns when the script waits for the application to stop.
    fn start() -> Self {
        let dir = unused_dir();
        for part in ["old", "new", "state"] {
            fs::create_dir_all(dir.join(part)).unwrap();
        }
        shell(&dir.join("old"), FILES);
        shell(&dir.join("new"), "mkdir lost+found");
        let mut command = Command::new("bash");
        command.args(["-c", SCRIPT, "copy.sh", "copy"]).stdout(Stdio::piped());
        let mut script =
            command.args(["old", "new", "state"].map(|part| dir.join(part))).spawn().unwrap();
        let mut output = BufReader::new(script.stdout.take().unwrap());
        assert!(output.by_ref().lines().any(|line| line.unwrap() == "ready"));
        Self { dir, script, output }
    }

    fn run_in(&self, side: &str, commands: &str) -> String {
        shell(&self.dir.join(side), commands)
    }

    /// Returns the script's exit status and its last line.
    fn complete(&mut self) -> (Option<i32>, String) {
        fs::write(self.dir.join("state/stopped"), "").unwrap();
        let last_line = self.output.by_ref().lines().last().unwrap().unwrap();
        (self.script.wait().unwrap().code(), last_line)
    }
}

impl Drop for Copy {
    fn drop(&mut self) {
        let _ = self.script.kill();
        let _ = fs::remove_dir_all(&self.dir);
    }
}

fn shell(dir: &std::path::Path, commands: &str) -> String {
    let output = Command::new("bash").args(["-ec", commands]).current_dir(dir).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn changes_after_the_first_copy_arrive_even_if_times_hide_them() {
    let mut copy = Copy::start();
    assert_eq!(copy.run_in("new", DESCRIBE), copy.run_in("old", DESCRIBE));
    copy.run_in("old", HIDDEN_CHANGES);
    copy.run_in("old", OTHER_CHANGES);
    let (status, last_line) = copy.complete();
    assert_eq!(status, Some(0), "{last_line}");
    assert_eq!(copy.run_in("new", DESCRIBE), copy.run_in("old", DESCRIBE));
    // The files that have not changed were not read again.
    let compared = fs::read_to_string(copy.dir.join("state/suspects")).unwrap();
    assert!(compared.contains("db/other") && !compared.contains("sparse"), "{compared:?}");
}

#[test]
fn a_file_that_cannot_be_brought_up_to_date_is_a_failure() {
    let mut copy = Copy::start();
    copy.run_in("new", "chattr +i db/other");
    copy.run_in("old", "chmod 600 db/other");
    let (status, last_line) = copy.complete();
    copy.run_in("new", "chattr -i db/other");
    assert_eq!(status, Some(3), "{last_line}");
    assert!(last_line.contains("db/other"), "{last_line}");
}
