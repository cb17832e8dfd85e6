//! The commands of docs/tasks/backups/ransomware.md, on MinIO with a PostgreSQL database.

use super::support::Site;

/// The settings of `mc` and `rclone` for the administrator.
const ADMINISTRATOR: &str = "
    export MC_CONFIG_DIR=$PWD/mc MC_HOST_store=http://$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY@127.0.0.1:9000
    export RCLONE_CONFIG=/dev/null RCLONE_CONFIG_STORE_TYPE=s3 RCLONE_CONFIG_STORE_PROVIDER=Minio
    export RCLONE_CONFIG_STORE_ENDPOINT=http://127.0.0.1:9000 RCLONE_CONFIG_STORE_ENV_AUTH=true
    CLUSTER_SECRET=secret-of-the-cluster";
const AS_CLUSTER: &str = "AWS_ACCESS_KEY_ID=cluster AWS_SECRET_ACCESS_KEY=secret-of-the-cluster";

/// Runs `script` in the filesystem on `device`, where `sql` executes a statement. `$LAB` is the lab's directory.
fn in_database(site: &Site, device: &str, script: &str) -> String {
    // The user postgres may not be allowed into the lab's directory.
    site.sh(&format!(
        "LAB=$PWD DEVICE={device} unshare --mount bash -euo pipefail <<'END'
         mount $DEVICE /mnt; cd /mnt; chown postgres .
         postgres() {{ runuser -u postgres -- $(ls -d /usr/lib/postgresql/*/bin | tail -1)/\"$@\"; }}
         sql() {{ echo \"$1\" | postgres postgres --single -D data -c exit_on_error=on postgres; }}
         {script}\nEND"
    ))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn a_database_returns_after_every_object_was_deleted() {
    let mut site = Site::new(256).await;
    site.use_target("s3:http://127.0.0.1:9000/vault/home");
    let documented = |setup: &str, heading: &str| {
        let block = lab::runbook::block(heading, 0).unwrap();
        let block = block.replace("holdfast backup restore", "echo yes | holdfast backup restore");
        site.sh(&format!("exec 2>&1; {ADMINISTRATOR}\n{setup}\n{block}"))
    };
    let as_cluster = |arguments: &str| format!("{AS_CLUSTER} holdfast {arguments}");
    site.sh("s3-server minio minio; mkfs.ext4 -q $DB");
    documented("", "Create an append-only bucket");
    assert_eq!(
        site.sh(&as_cluster("--json backup probe")),
        r#"{"append_only":true,"has_repository":false,"versioned":true}"#
    );

    let create = as_cluster("backup create db");
    let rows = "create table orders as select generate_series(1, 1000) as id";
    in_database(
        &site,
        "$DB",
        &format!(
            "postgres initdb --no-sync data; sql '{rows}'; sync -f .; (cd $LAB; {create})
             sql 'insert into orders values (1001)'; (cd $LAB; {create})"
        ),
    );
    site.sh(&as_cluster("backup check"));
    assert!(site.sh(&as_cluster("backup prune --keep-last 2 2>&1")).contains("append-only"));
    site.refused(&as_cluster("backup delete db --yes"), "does not let these credentials delete");

    assert!(!documented("", "Prune from another machine").contains("freed"));
    let pruned = site.sh("holdfast backup prune --keep-last 1 --yes 2>&1");
    assert!(pruned.contains("deleted: 1. The bucket is versioned"), "{pruned}");
    assert_eq!(site.sh(&format!("{ADMINISTRATOR}; mc ls store/vault/home/locks/")), "");

    // The attacker has even the administrator's credentials. rclone takes the time to the second.
    let time = site.sh(
        "next=$(($(date +%s) + 1)); until (($(date +%s) > next)); do sleep 0.1; done; date -u -d @$next +%FT%TZ",
    );
    let left = site.sh(&format!(
        "{ADMINISTRATOR}; holdfast volume detach db >&2; holdfast volume delete db >&2
         echo ransom | mc pipe store/vault/home/config >&2
         mc rm --recursive --force store/vault >&2
         if mc rm --versions --force store/vault/home/config >&2; then exit 1; fi
         mc rm --recursive --force store/vault >&2
         mc ls --recursive store/vault"
    ));
    assert_eq!(left, "");
    site.refused("holdfast backup list", "has no repository");

    documented(&format!("BEFORE={time}"), "Restore after an attack");
    site.sh("holdfast volume export db -o db.img");
    let found = in_database(&site, "db.img", "sql 'select count(*) from orders'");
    assert!(found.contains(r#"count = "1001""#), "{found}");
}
