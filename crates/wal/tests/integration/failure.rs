//! After an error the log writes nothing more: a later sync that succeeds would say nothing about what the failed one lost.

use dolmen_env::Fault;
use dolmen_types::Index;
use dolmen_wal::{Wal, WalError};

use crate::common::{create, entries, new_disk, open, snapshot, state};

#[test]
fn a_log_that_has_failed_never_touches_the_disk_again() {
    type Call = fn(&mut Wal) -> Result<(), WalError>;
    let calls: [(&str, Call); 4] = [
        ("append", |wal| wal.append(Some(&state(3, 2, 20)), &[])),
        ("sync", Wal::sync),
        ("note_acked", Wal::note_acked),
        ("remove_released", |wal| wal.remove_released().map(drop)),
    ];
    for (failing, fail) in calls {
        let disk = new_disk(1);
        let mut wal = create(&disk);
        for index in 1..=20 {
            wal.append(Some(&state(2, 1, index)), &entries(index, index, 2, 500)).unwrap();
            wal.sync().unwrap();
        }
        wal.append_snapshot(&snapshot(20, 2)).unwrap();
        wal.sync().unwrap();
        wal.release(Index::new(20), 0);
        wal.append(None, &entries(21, 21, 2, 10)).unwrap();

        // The log does without some of its calls, so an error in one of those ends nothing.
        let error = (0..3).find_map(|after| {
            disk.inject(Fault::Eio { after });
            fail(&mut wal).err()
        });
        assert!(matches!(error, Some(WalError::Io { .. })), "{failing}: {error:?}");
        disk.clear_faults();

        let before = disk.calls();
        for (name, call) in calls {
            assert!(matches!(call(&mut wal), Err(WalError::Failed)), "{name} after {failing}");
        }
        assert!(matches!(wal.close(), Err(WalError::Failed)), "close after {failing}");
        assert_eq!(disk.calls(), before, "{failing}");
        assert_eq!(open(&disk, (20, 2)).unwrap().1.hard_state.commit, 20, "{failing}");
    }
}
