//! Tests `plimsoll backup` with a node that does not carry out all requests.

use std::fs;
#[cfg(unix)]
use std::os::unix::fs::PermissionsExt as _;

use crate::support::false_node::FalseNode;
use crate::support::program::plimsoll;
use xxhash_rust::xxh3::xxh3_64;

const ASK_BACKUP: u8 = 8;
const ASK_STORES: u8 = 13;
const STORES: u8 = 18;
const CHUNK: u8 = 9;
const BACKUP_END: u8 = 10;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_fails_if_the_node_does_not_send_its_crdt_stores() {
    let node = FalseNode::start(|_, id, ask| match ask {
        [ASK_STORES, ..] => vec![vec![1, id, STORES, 0]],
        [ASK_BACKUP] => {
            let end = [&[1, id, BACKUP_END, 3][..], &xxh3_64(b"all").to_be_bytes()].concat();
            vec![[&[1, id, CHUNK, 3][..], b"all"].concat(), end]
        }
        _ => Vec::new(),
    })
    .await;
    let folder = tempfile::tempdir().unwrap();
    let secret = folder.path().join("secret");
    fs::write(&secret, "07".repeat(32)).unwrap();
    #[cfg(unix)]
    fs::set_permissions(&secret, fs::Permissions::from_mode(0o600)).unwrap();
    let mut backup = plimsoll(&folder, &["backup", "b.plimsoll", "--cluster", &node.address]);
    backup.args(["--secret-file", "secret"]);
    let ran = tokio::task::spawn_blocking(move || backup.output().unwrap()).await.unwrap();
    assert_eq!(ran.status.code(), Some(3), "{ran:?}");
    assert!(!folder.path().join("b.plimsoll").exists());
}
