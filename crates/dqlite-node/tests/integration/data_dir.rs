//! Reading, writing and locking a data directory, and the decision how to start from it.

use std::os::unix::fs::PermissionsExt as _;

use dqlite_control::Stage;
use dqlite_node::HostError;
use dqlite_node::error::StartRefusal;
use dqlite_node::storage::data_dir::{
    BOOTSTRAP_IDS, ConfiguredIdentity, DataDir, DirectoryContents, StartPlan, plan,
};
use dqlite_node::storage::info_yaml::StoredIdentity;
use dqlite_proto::{NodeInfo, Role};

const ADDRESS: &str = "127.0.0.1:9001";

fn info(id: u64) -> StoredIdentity {
    StoredIdentity {
        id,
        address: ADDRESS.to_owned(),
    }
}

fn members() -> Vec<NodeInfo> {
    vec![NodeInfo {
        id: 7,
        address: ADDRESS.to_owned(),
        role: Role::Voter,
    }]
}

fn wanted() -> ConfiguredIdentity<'static> {
    ConfiguredIdentity {
        address: ADDRESS,
        id: None,
        listed: false,
    }
}

fn complete_directory(id: u64) -> DirectoryContents {
    DirectoryContents {
        info: Some(info(id)),
        cluster: Some(members()),
        raft: true,
        ..DirectoryContents::default()
    }
}

fn restart(joining: bool, members: Vec<NodeInfo>) -> StartPlan {
    StartPlan::Restart {
        info: info(7),
        members,
        joining,
    }
}

#[test]
fn empty_directory_is_first_start() {
    assert_eq!(
        plan(DirectoryContents::default(), wanted()),
        Ok(StartPlan::First)
    );
    let leftovers = DirectoryContents {
        cluster: Some(members()),
        join: true,
        ..DirectoryContents::default()
    };
    assert_eq!(plan(leftovers, wanted()), Ok(StartPlan::First));
}

#[test]
fn identity_with_data_restarts() {
    assert_eq!(
        plan(complete_directory(7), wanted()),
        Ok(restart(false, members()))
    );
    let unlisted = DirectoryContents {
        cluster: None,
        ..complete_directory(7)
    };
    assert_eq!(plan(unlisted, wanted()), Ok(restart(false, Vec::new())));
}

#[test]
fn unfinished_join_is_resumed() {
    for raft in [false, true] {
        let joining = DirectoryContents {
            join: true,
            raft,
            ..complete_directory(7)
        };
        assert_eq!(plan(joining, wanted()), Ok(restart(true, members())));
    }
    let bootstrap = DirectoryContents {
        join: true,
        ..complete_directory(BOOTSTRAP_IDS[0])
    };
    assert_eq!(plan(bootstrap, wanted()), Err(StartRefusal::BootstrapJoins));
}

#[test]
fn incomplete_directory_is_never_bootstrapped() {
    let no_data = DirectoryContents {
        raft: false,
        ..complete_directory(7)
    };
    assert_eq!(
        plan(no_data.clone(), wanted()),
        Err(StartRefusal::NoData { id: 7 })
    );
    let crashed = DirectoryContents {
        forming: true,
        ..no_data
    };
    assert_eq!(plan(crashed, wanted()), Ok(StartPlan::First));
    let no_identity = DirectoryContents {
        info: None,
        ..complete_directory(7)
    };
    assert_eq!(plan(no_identity, wanted()), Err(StartRefusal::NoIdentity));
}

#[test]
fn lost_data_needs_other_nodes() {
    let no_data = DirectoryContents {
        raft: false,
        ..complete_directory(7)
    };
    let listed = ConfiguredIdentity {
        listed: true,
        ..wanted()
    };
    assert_eq!(plan(no_data.clone(), listed), Ok(StartPlan::Lost { id: 7 }));
    let mut spare = members();
    spare[0].role = Role::Spare;
    let spare_alone = DirectoryContents {
        cluster: Some(spare.clone()),
        ..no_data
    };
    assert_eq!(plan(spare_alone, wanted()), Ok(restart(true, spare)));
}

#[test]
fn lost_identity_files_are_kept() {
    let folder = tempfile::tempdir().unwrap();
    let dir = DataDir::open(folder.path(), ADDRESS).unwrap();
    dir.found(&info(7), &members(), false).unwrap();
    dir.formed().unwrap();
    std::fs::write(folder.path().join("open-1"), "entries").unwrap();
    dir.set_aside().unwrap();
    assert!(!folder.path().join("open-1").exists());
    assert_eq!(dir.read().unwrap(), DirectoryContents::default());
    let names = std::fs::read_dir(folder.path()).unwrap();
    let kept = names.filter(|name| {
        let name = name.as_ref().unwrap().file_name();
        name.to_string_lossy().contains("lost-")
    });
    assert_eq!(kept.count(), 3);
}

#[test]
fn only_a_bootstrap_without_its_first_entry_begins_again() {
    let segment = "0000000000000001-0000000000000001";
    for (files, begins_again) in [
        (&["forming"][..], true),
        (&["forming", segment], false),
        (&["forming", "open-1"], false),
        (&["forming", "join"], false),
        (&[], false),
    ] {
        let folder = tempfile::tempdir().unwrap();
        for name in files.iter().chain(&["metadata1"]) {
            std::fs::write(folder.path().join(name), "").unwrap();
        }
        let contents = DataDir::open(folder.path(), ADDRESS).unwrap().read();
        let plan = plan(contents.unwrap(), wanted());
        assert_eq!(plan == Ok(StartPlan::First), begins_again, "{files:?}");
    }
}

#[test]
fn other_identity_is_rejected() {
    let other_id = ConfiguredIdentity {
        id: Some(8),
        listed: false,
        ..wanted()
    };
    let alone = DirectoryContents {
        cluster: None,
        ..complete_directory(1)
    };
    // The first node of a list gets the bootstrap id, whichever it asks for.
    assert!(plan(complete_directory(1), other_id).is_ok());
    assert_eq!(
        plan(alone, other_id),
        Err(StartRefusal::OtherId {
            found: 1,
            wanted: 8
        })
    );
    let replaced = plan(complete_directory(7), other_id);
    assert!(matches!(replaced, Ok(StartPlan::Restart { info, .. }) if info.id == 7));
    let other_address = ConfiguredIdentity {
        address: "127.0.0.1:9002",
        ..wanted()
    };
    let mut two = members();
    two.push(NodeInfo {
        id: 8,
        address: "127.0.0.1:9008".to_owned(),
        role: Role::Spare,
    });
    let one_of_two = DirectoryContents {
        cluster: Some(two),
        ..complete_directory(7)
    };
    assert!(matches!(
        plan(one_of_two, other_address),
        Err(StartRefusal::OtherAddress { .. })
    ));
    let spelled_otherwise = ConfiguredIdentity {
        address: "127.0.0.1:09001",
        ..wanted()
    };
    assert!(plan(complete_directory(7), spelled_otherwise).is_ok());
}

#[test]
fn only_member_may_change_its_address() {
    let moved = ConfiguredIdentity {
        address: "127.0.0.1:9002",
        ..wanted()
    };
    assert_eq!(
        plan(complete_directory(7), moved),
        Ok(StartPlan::NewAddress {
            info: info(7),
            members: members()
        })
    );
    let listed = ConfiguredIdentity {
        listed: true,
        ..moved
    };
    let grown = plan(complete_directory(7), listed);
    assert!(matches!(grown, Ok(StartPlan::NewAddress { .. })));

    let unknown = DirectoryContents {
        cluster: None,
        ..complete_directory(7)
    };
    let joining = DirectoryContents {
        join: true,
        ..complete_directory(7)
    };
    for (contents, wanted) in [(unknown, moved), (joining, moved)] {
        assert!(matches!(
            plan(contents, wanted),
            Err(StartRefusal::OtherAddress { .. })
        ));
    }
}

#[test]
fn removed_node_does_not_restart() {
    let left = DirectoryContents {
        left: Some("{}".to_owned()),
        ..complete_directory(7)
    };
    assert!(matches!(
        plan(left, wanted()),
        Err(StartRefusal::Left { .. })
    ));
}

#[test]
fn written_files_are_read_back() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("new/sub/directory");
    let dir = DataDir::open(&path, ADDRESS).unwrap();
    assert_eq!(dir.read().unwrap(), DirectoryContents::default());
    dir.found(&info(7), &members(), true).unwrap();
    let begun = DirectoryContents {
        join: true,
        forming: true,
        raft: false,
        ..complete_directory(7)
    };
    assert_eq!(dir.read().unwrap(), begun);
    dir.formed().unwrap();
    dir.joined(&members()).unwrap();
    assert_eq!(
        dir.read().unwrap(),
        DirectoryContents {
            raft: false,
            ..complete_directory(7)
        }
    );
    for raft in [
        "metadata1",
        "0000000000000001-0000000000000001",
        "snapshot-1-2-3",
    ] {
        std::fs::write(path.join(raft), "").unwrap();
        assert!(dir.read().unwrap().raft, "{raft}");
        std::fs::remove_file(path.join(raft)).unwrap();
    }
    std::fs::write(path.join("open-1"), "").unwrap();
    assert!(!dir.read().unwrap().raft);
    let mode = |name: &str| path.join(name).metadata().unwrap().permissions().mode() & 0o777;
    assert_eq!(
        (mode(""), mode("info.yaml"), mode("cluster.yaml")),
        (0o700, 0o600, 0o600)
    );
}

#[test]
fn second_process_cannot_lock_directory() {
    let folder = tempfile::tempdir().unwrap();
    let held = DataDir::open(folder.path(), ADDRESS).unwrap();
    let error = DataDir::open(folder.path(), ADDRESS).unwrap_err();
    assert!(
        matches!(&error, HostError::Locked { by, .. } if by.contains("pid")),
        "{error}"
    );
    assert_eq!(error.stage(), Stage::Lock);
    drop(held);
    DataDir::open(folder.path(), ADDRESS).unwrap();
}

#[test]
fn lock_waits_for_stopping_process() {
    let (folder, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let held = DataDir::open(folder.path(), ADDRESS).unwrap();
    held.draining();
    let path = folder.path().to_owned();
    let waiting = std::thread::spawn(move || DataDir::open(&path, ADDRESS).map(drop));
    // This attempt fails after the complete_directory waiting time, because its owner is not
    // stopping.
    let _live = DataDir::open(other.path(), ADDRESS).unwrap();
    DataDir::open(other.path(), ADDRESS).unwrap_err();
    assert!(!waiting.is_finished());
    drop(held);
    waiting.join().unwrap().unwrap();
}

#[test]
fn invalid_directories_and_files_are_named() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("file");
    std::fs::write(&file, "").unwrap();
    let error = DataDir::open(&file, ADDRESS).unwrap_err();
    assert!(error.to_string().contains("file"), "{error}");
    let error = DataDir::open(std::path::Path::new("/proc/none"), ADDRESS).unwrap_err();
    assert_eq!(
        (error.stage(), error.code()),
        (Stage::DataDir, "not_usable")
    );
    let long = folder
        .path()
        .join("x".repeat(200))
        .join("x".repeat(200))
        .join("x".repeat(200));
    let longer = long.join("x".repeat(200)).join("x".repeat(200));
    let error = DataDir::open(&longer, ADDRESS).unwrap_err();
    assert!(error.to_string().contains("894"), "{error}");
    let dir = DataDir::open(folder.path(), ADDRESS).unwrap();
    for name in ["info.yaml", "cluster.yaml"] {
        std::fs::write(folder.path().join(name), "{[").unwrap();
        let error = dir.read().unwrap_err();
        assert!(matches!(&error, HostError::Damaged { path, .. } if path.ends_with(name)));
        std::fs::remove_file(folder.path().join(name)).unwrap();
    }
}
