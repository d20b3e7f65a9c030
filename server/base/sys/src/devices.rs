//! Finds out whether two files are on the same disk.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// `None` if the system does not tell, for example for memory, a network file system or a loop device.
pub fn share_a_disk(one: &Path, other: &Path) -> Option<bool> {
    let one = fs::metadata(one).ok()?.dev();
    let other = fs::metadata(other).ok()?.dev();
    if one == other {
        return Some(true);
    }
    let disks = |device: u64| {
        let number = format!("{}:{}", rustix::fs::major(device as _), rustix::fs::minor(device as _));
        disks_of(&Path::new("/sys/dev/block").join(number))
    };
    Some(!disks(one)?.is_disjoint(&disks(other)?))
}

/// Follows partitions, RAID and the device mapper in sysfs.
fn disks_of(device: &Path) -> Option<BTreeSet<PathBuf>> {
    let device = fs::canonicalize(device).ok()?;
    if device.join("partition").exists() {
        return disks_of(device.parent()?);
    }
    // The namespaces of one NVMe disk have the same hardware.
    if let Ok(hardware) = fs::canonicalize(device.join("device")) {
        return Some([hardware].into());
    }
    let mut disks = BTreeSet::new();
    for part in fs::read_dir(device.join("slaves")).ok()? {
        disks.extend(disks_of(&part.ok()?.path())?);
    }
    Some(disks).filter(|disks| !disks.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_and_volumes_lead_to_their_disks() {
        let sysfs = tempfile::tempdir().unwrap();
        let path = |name: &str| sysfs.path().join(name);
        for name in [
            "sda/device",
            "sda/sda1/partition",
            "sda/sda2/partition",
            "sdb/device",
            "dm-0/slaves",
            "loop0/slaves",
        ] {
            fs::create_dir_all(path(name)).unwrap();
        }
        std::os::unix::fs::symlink(path("sda/sda2"), path("dm-0/slaves/sda2")).unwrap();
        let disks = |name| disks_of(&path(name));
        assert_eq!(disks("dm-0").unwrap(), disks("sda/sda1").unwrap());
        assert!(disks("dm-0").unwrap().is_disjoint(&disks("sdb").unwrap()));
        assert_eq!(disks("loop0"), None);
    }
}
