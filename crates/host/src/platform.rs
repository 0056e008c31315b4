//! Calls that only Linux has, and their fallbacks on other Unix systems.

#[cfg(target_os = "linux")]
pub(crate) use linux::*;
#[cfg(not(target_os = "linux"))]
pub(crate) use portable::*;

#[cfg(target_os = "linux")]
mod linux {
    use rustix::fs::{
        Advice, FallocateFlags, OFlags, fadvise, fallocate, fcntl_getfl, fcntl_setfl, fstatfs,
        fstatvfs, syncfs,
    };
    use rustix::io::{ReadWriteFlags, preadv2};
    use std::fs::File;
    use std::io::{self, IoSliceMut};

    pub(crate) const DIRECT_FLAG: Option<i32> = Some(OFlags::DIRECT.bits().cast_signed());

    pub(crate) fn allocate(file: &File, offset: u64, length: u64) -> io::Result<()> {
        fallocate(file, FallocateFlags::empty(), offset, length)?;
        // btrfs reports the blocks as free until its next commit, which syncing the file does not force.
        if is_btrfs(file) && may_fill_before_commit(file) {
            // An error may concern any file. This file's own sync reports its errors.
            syncfs(file).ok();
        }
        Ok(())
    }

    fn may_fill_before_commit(file: &File) -> bool {
        /// More than a disk writes in btrfs's default commit interval of 30 seconds.
        const AMPLE_BYTES: u64 = 256 << 30;
        fstatvfs(file).is_ok_and(|facts| facts.f_bavail * facts.f_frsize < AMPLE_BYTES)
    }

    pub(crate) fn punch_hole(file: &File, offset: u64, length: u64) -> io::Result<()> {
        Ok(fallocate(file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, length)?)
    }

    pub(crate) fn holes_free_space(file: &File) -> bool {
        !is_btrfs(file)
    }

    fn is_btrfs(file: &File) -> bool {
        const BTRFS_MAGIC: i128 = 0x9123_683e;
        // The field's width and sign depend on the target.
        fstatfs(file).is_ok_and(|facts| i128::from(facts.f_type) & 0xffff_ffff == BTRFS_MAGIC)
    }

    pub(crate) fn forget_cached(file: &File) -> io::Result<()> {
        Ok(fadvise(file, 0, None, Advice::DontNeed)?)
    }

    /// Doubles the readahead of sequential reads. Random reads still get none.
    pub(crate) fn widen_readahead(file: &File) -> io::Result<()> {
        Ok(fadvise(file, 0, None, Advice::Sequential)?)
    }

    pub(crate) fn disable_atime(file: &File) -> io::Result<()> {
        Ok(fcntl_setfl(file, fcntl_getfl(file)? | OFlags::NOATIME)?)
    }

    pub(crate) fn read_cached(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        Ok(preadv2(file, &mut [IoSliceMut::new(buffer)], offset, ReadWriteFlags::NOWAIT)?)
    }

    pub(crate) fn limit_unsent_bytes(socket: &socket2::Socket, limit: u32) -> io::Result<()> {
        socket.set_tcp_notsent_lowat(limit)
    }
}

/// Also compiled on Linux, so that it is checked there.
#[cfg_attr(target_os = "linux", expect(dead_code, reason = "used on other systems"))]
mod portable {
    use std::fs::File;
    use std::io::{self, ErrorKind::Unsupported};
    use std::os::unix::fs::FileExt as _;

    /// Callers use buffered writes instead.
    pub(crate) const DIRECT_FLAG: Option<i32> = None;

    /// Callers extend the file instead.
    pub(crate) fn allocate(_: &File, _offset: u64, _length: u64) -> io::Result<()> {
        Err(Unsupported.into())
    }

    /// Writes zeroes. The space is freed only when the file is removed.
    pub(crate) fn punch_hole(file: &File, offset: u64, length: u64) -> io::Result<()> {
        static ZEROES: [u8; 1 << 16] = [0; 1 << 16];
        let end = file.metadata()?.len().min(offset + length);
        (offset..end).step_by(ZEROES.len()).try_for_each(|at| {
            let rest = usize::try_from(end - at).unwrap_or(usize::MAX);
            file.write_all_at(&ZEROES[..rest.min(ZEROES.len())], at)
        })
    }

    pub(crate) fn holes_free_space(_: &File) -> bool {
        false
    }

    /// The cache cannot be dropped, so it is written out, and recovery stops if that fails.
    pub(crate) fn forget_cached(file: &File) -> io::Result<()> {
        file.sync_all()
    }

    pub(crate) fn widen_readahead(_: &File) -> io::Result<()> {
        Err(Unsupported.into())
    }

    pub(crate) fn disable_atime(_: &File) -> io::Result<()> {
        Err(Unsupported.into())
    }

    /// Callers use a blocking read instead.
    pub(crate) fn read_cached(_: &File, _buffer: &mut [u8], _offset: u64) -> io::Result<usize> {
        Err(Unsupported.into())
    }

    /// The send buffer's size remains the only limit.
    pub(crate) fn limit_unsent_bytes(_: &socket2::Socket, _limit: u32) -> io::Result<()> {
        Ok(())
    }
}
