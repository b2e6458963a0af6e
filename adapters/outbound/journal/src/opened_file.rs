//! Opens, locks and identifies journal files.
//!
//! Invariant: only regular files on local file systems are opened, and a file is identified by
//! (device, inode), never by name. Symbolic links are followed, and the checks apply to their
//! target.

use std::fs::{File, FileType, Metadata, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::error::OpenError;

/// A file's identity, independent of its path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FileIdentity {
    device: u64,
    inode: u64,
}

impl FileIdentity {
    pub(crate) fn of(metadata: &Metadata) -> FileIdentity {
        FileIdentity { device: metadata.dev(), inode: metadata.ino() }
    }
}

/// An open regular file on a local file system, and its location.
#[derive(Debug)]
pub(crate) struct OpenedFile {
    pub(crate) file: File,
    pub(crate) location: Location,
}

/// A file's path and identity.
#[derive(Debug)]
pub(crate) struct Location {
    /// Absolute and without symbolic links.
    pub(crate) path: PathBuf,
    pub(crate) identity: FileIdentity,
}

/// The mode in which a file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    /// Read and write, creating the file if it is missing.
    Write,
}

impl OpenedFile {
    /// Opens `path`, which must lead to a regular file on a local file system.
    pub(crate) fn open(path: &Path, access: Access) -> Result<OpenedFile, OpenError> {
        // Check the file type before opening, because opening a device can have side effects. Check
        // it again through the descriptor, because the path can change in between.
        let file = match std::fs::metadata(path) {
            Ok(metadata) => {
                require_regular(path, metadata.file_type())?;
                open_with(path, access, Existence::MustExist)?
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound && access == Access::Write => {
                create(path)?
            }
            Err(source) => return Err(open_error(path, source)),
        };
        let metadata = file.metadata().map_err(|source| open_error(path, source))?;
        require_regular(path, metadata.file_type())?;
        require_local(path, &file)?;

        let path = path.canonicalize().map_err(|source| open_error(path, source))?;
        let identity = FileIdentity::of(&metadata);
        Ok(OpenedFile { file, location: Location { path, identity } })
    }
}

/// A file lock: shared for readers, exclusive for a writer.
///
/// Dropping it unlocks explicitly. Closing the file is not enough: a child process that another
/// thread is spawning holds a copy of the descriptor, and with it the lock, until it calls `exec`.
#[derive(Debug)]
pub(crate) struct Lock(Arc<File>);

impl Lock {
    /// Locks the file, or fails immediately if it is already locked.
    pub(crate) fn take(file: Arc<File>, path: &Path, access: Access) -> Result<Lock, OpenError> {
        let locked = match access {
            Access::Read => file.try_lock_shared(),
            Access::Write => file.try_lock(),
        };
        let path = || path.to_owned();
        match locked {
            Ok(()) => Ok(Lock(file)),
            Err(TryLockError::WouldBlock) => Err(OpenError::Locked { path: path() }),
            Err(TryLockError::Error(source)) => Err(OpenError::Lock { path: path(), source }),
        }
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        // If this fails, the lock is released when the last descriptor closes.
        _ = self.0.unlock();
    }
}

impl Location {
    /// Opens the same file once more, for reading.
    pub(crate) fn reopen(&self) -> Result<File, OpenError> {
        let file = OpenedFile::open(&self.path, Access::Read)?.file;
        self.require_same(&file)?;
        Ok(file)
    }

    /// Reopens the file for direct reads, which bypass the page cache.
    /// `None` if the file system does not support them.
    #[cfg(target_os = "linux")]
    pub(crate) fn reopen_direct(&self) -> Result<Option<File>, OpenError> {
        let direct = NON_BLOCKING | rustix::fs::OFlags::DIRECT.bits() as i32;
        let opened = OpenOptions::new().read(true).custom_flags(direct).open(&self.path);
        let file = match opened {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => return Ok(None),
            Err(source) => return Err(open_error(&self.path, source)),
        };
        self.require_same(&file)?;
        Ok(Some(file))
    }

    /// Other systems have no flag that is honoured at open.
    #[cfg(not(target_os = "linux"))]
    pub(crate) fn reopen_direct(&self) -> Result<Option<File>, OpenError> {
        Ok(None)
    }

    fn require_same(&self, file: &File) -> Result<(), OpenError> {
        let metadata = file.metadata().map_err(|source| open_error(&self.path, source))?;
        if FileIdentity::of(&metadata) == self.identity {
            return Ok(());
        }
        let source = io::Error::new(
            io::ErrorKind::NotFound,
            "the file was replaced after the journal was opened",
        );
        Err(open_error(&self.path, source))
    }

    /// Opens the directory that holds the file.
    pub(crate) fn directory(&self) -> Result<File, OpenError> {
        let directory = self.path.parent().unwrap_or(Path::new("/"));
        File::open(directory).map_err(|source| open_error(directory, source))
    }
}

fn create(path: &Path) -> Result<File, OpenError> {
    match open_with(path, Access::Write, Existence::CreateNew) {
        // Another process created it in the meantime. The lock decides which one may write.
        Err(OpenError::Open { source, .. }) if source.kind() == io::ErrorKind::AlreadyExists => {
            open_with(path, Access::Write, Existence::MustExist)
        }
        other => other,
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Existence {
    MustExist,
    /// Fails if the file exists.
    CreateNew,
}

/// The permissions of a new file: only its owner may read and write it.
const OWNER_ONLY: u32 = 0o600;

fn open_with(path: &Path, access: Access, existence: Existence) -> Result<File, OpenError> {
    let mut options = OpenOptions::new();
    options
        .read(true)
        .write(access == Access::Write)
        .create_new(existence == Existence::CreateNew)
        .mode(OWNER_ONLY)
        // Do not block if the file was replaced by a FIFO after the check.
        .custom_flags(NON_BLOCKING);
    options.open(path).map_err(|source| open_error(path, source))
}

const NON_BLOCKING: i32 = rustix::fs::OFlags::NONBLOCK.bits() as i32;

fn open_error(path: &Path, source: io::Error) -> OpenError {
    OpenError::Open { path: path.to_owned(), source }
}

fn require_regular(path: &Path, file_type: FileType) -> Result<(), OpenError> {
    if file_type.is_file() {
        return Ok(());
    }

    let found = if file_type.is_dir() {
        "a directory"
    } else if file_type.is_fifo() {
        "a FIFO"
    } else if file_type.is_char_device() || file_type.is_block_device() {
        "a device"
    } else if file_type.is_socket() {
        "a socket"
    } else {
        "a special file"
    };
    Err(OpenError::NotARegularFile { path: path.to_owned(), found })
}

#[cfg(target_os = "linux")]
fn require_local(path: &Path, file: &File) -> Result<(), OpenError> {
    let statistics =
        rustix::fs::fstatfs(file).map_err(|errno| open_error(path, io::Error::from(errno)))?;
    // The type is a signed or unsigned word, by architecture; the magic numbers are 32 bits.
    match remote_file_system(statistics.f_type as u32) {
        None => Ok(()),
        Some(file_system) => {
            Err(OpenError::RemoteFileSystem { path: path.to_owned(), file_system })
        }
    }
}

/// File system types are detected only on Linux.
/// Elsewhere the operator must ensure that the file is local.
#[cfg(not(target_os = "linux"))]
fn require_local(_path: &Path, _file: &File) -> Result<(), OpenError> {
    Ok(())
}

/// Recognizes network file systems by their statfs(2) magic number.
#[cfg(target_os = "linux")]
const fn remote_file_system(magic: u32) -> Option<&'static str> {
    match magic {
        0x0000_6969 => Some("nfs"),
        0x0000_517b => Some("smb"),
        0xff53_4d42 => Some("cifs"),
        0xfe53_4d42 => Some("smb2"),
        0x0102_1997 => Some("9p"),
        0x00c3_6400 => Some("ceph"),
        0x5346_414f | 0x6b41_4653 => Some("afs"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A spawned process holds a copy of the descriptor until it calls `exec`.
    #[test]
    fn releases_the_lock_while_a_duplicate_descriptor_is_open() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("j");
        for access in [Access::Read, Access::Write] {
            let open = || Arc::new(OpenedFile::open(&path, Access::Write).expect("it opens").file);
            let lock = Lock::take(open(), &path, access).expect("free");
            let inherited = lock.0.try_clone().expect("a copy");
            let refused = Lock::take(open(), &path, Access::Write);
            assert!(matches!(refused, Err(OpenError::Locked { .. })), "{refused:?}");
            drop(lock);
            Lock::take(open(), &path, Access::Write).expect("free again");
            drop(inherited);
        }
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn detects_network_file_systems() {
        assert_eq!(remote_file_system(0x6969), Some("nfs"));
        assert_eq!(remote_file_system(0xff53_4d42), Some("cifs"));
        // ext4, XFS, Btrfs, tmpfs and overlayfs.
        for local in [0xef53, 0x5846_5342, 0x9123_683e, 0x0102_1994, 0x794c_7630] {
            assert_eq!(remote_file_system(local), None, "{local:#x}");
        }
    }
}
