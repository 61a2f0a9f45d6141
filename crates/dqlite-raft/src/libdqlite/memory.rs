//! Memory that is shared with raft: buffers, configurations, texts and guarded structures.

use std::alloc::{Layout, handle_alloc_error};
use std::ffi::{CStr, CString, c_char, c_int};
use std::io::{self, Write};
use std::mem::{ManuallyDrop, MaybeUninit};
use std::{ptr, slice};

use dqlite_raft_sys as sys;

use crate::error::Error;
use crate::interface::Content;
use crate::status::{Member, Role};

/// The size of each entry is a multiple of this.
pub(crate) const ENTRY_ALIGNMENT: usize = 8;
/// The bytes after a [`Guarded`] structure.
const GUARD: [u64; 8] = [0xa55a_c33c_0ff0_9669; 8];

/// A copy of these values for raft to free; null if there are none.
pub(super) fn give<T: Copy>(values: &[T]) -> *mut T {
    if values.is_empty() {
        return ptr::null_mut();
    }
    // SAFETY: the new block has the size of the values, and is aligned for any structure of C.
    unsafe {
        let block = checked(sys::raft_malloc(size_of_val(values)).cast::<T>());
        block.copy_from_nonoverlapping(values.as_ptr(), values.len());
        block
    }
}

fn checked<T>(block: *mut T) -> *mut T {
    if block.is_null() {
        handle_alloc_error(Layout::new::<u8>());
    }
    block
}

/// A slice that C describes; an empty one may have any address.
///
/// # Safety
/// `first` points to `count` values that stay unchanged for `'a`.
pub(super) const unsafe fn items<'a, T>(first: *const T, count: usize) -> &'a [T] {
    if count == 0 {
        return &[];
    }
    // SAFETY: the caller's promise.
    unsafe { slice::from_raw_parts(first, count) }
}

/// Copies a text of C.
///
/// # Safety
/// `text` is null or ends with NUL.
pub(super) unsafe fn string(text: *const c_char) -> String {
    if text.is_null() {
        return String::new();
    }
    // SAFETY: the caller's promise.
    unsafe { CStr::from_ptr(text) }
        .to_string_lossy()
        .into_owned()
}

pub(super) fn c_string(text: impl Into<Vec<u8>>) -> Result<CString, Error> {
    CString::new(text).map_err(|_| Error::Other("an address has a NUL byte".to_owned()))
}

/// The result for a status code of raft.
pub(super) fn result(code: c_int) -> Result<(), Error> {
    match code {
        0 => Ok(()),
        sys::RAFT_NOTLEADER => Err(Error::NotLeader),
        sys::RAFT_LEADERSHIPLOST => Err(Error::LeadershipLost),
        sys::RAFT_CANTCHANGE => Err(Error::Busy),
        sys::RAFT_NOCONNECTION => Err(Error::NotCaughtUp),
        // SAFETY: raft has a constant text for every number.
        _ => Err(Error::Other(unsafe { string(sys::raft_strerror(code)) })),
    }
}

/// The part of a new block that is still to be written.
struct Unfilled<'a>(&'a mut [MaybeUninit<u8>]);

impl Write for Unfilled<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Some(part) = self.0.split_off_mut(..bytes.len()) else {
            return Err(io::ErrorKind::WriteZero.into());
        };
        part.write_copy_of_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Bytes in raft's heap, so that raft can take them without a copy.
pub(crate) struct Buffer(sys::raft_buffer);

impl Buffer {
    pub(super) const EMPTY: Self = Self(sys::raft_buffer {
        base: ptr::null_mut(),
        len: 0,
    });

    pub(crate) fn of(content: &dyn Content) -> Self {
        let len = usize::try_from(content.size()).unwrap_or(usize::MAX);
        // SAFETY: any size may be asked for.
        let base = checked(unsafe { sys::raft_malloc(len.max(1)) }.cast::<u8>());

        // The block is not zeroed, so the content must fill all of it.
        // SAFETY: the new block has this many bytes, and nothing else points to it.
        let mut unfilled = Unfilled(unsafe { slice::from_raw_parts_mut(base.cast(), len) });
        let written = content.write_to(&mut unfilled);
        assert!(
            written.is_ok() && unfilled.0.is_empty(),
            "the content has another size than {len}"
        );
        Self(sys::raft_buffer { base, len })
    }

    pub(crate) const fn size(&self) -> u64 {
        self.0.len as u64
    }

    /// The buffer for a call that only reads it.
    pub(super) const fn as_raw(&self) -> sys::raft_buffer {
        self.0
    }

    /// The buffer for a call that frees it.
    pub(super) fn into_raw(self) -> sys::raft_buffer {
        ManuallyDrop::new(self).0
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        // SAFETY: null, or a block of raft that is freed once.
        unsafe { sys::raft_free(self.0.base.cast()) };
    }
}

/// A list of members that raft may free.
pub(super) struct Configuration(sys::raft_configuration);

impl Configuration {
    pub(super) const EMPTY: Self = Self(sys::raft_configuration {
        servers: ptr::null_mut(),
        n: 0,
    });

    /// The members come from raft, or `dqlite_log::members::decode` has accepted them.
    pub(super) fn of(members: &[Member]) -> Self {
        let mut list = Self::EMPTY;
        for Member { id, address, role } in members {
            let address = c_string(address.as_str()).expect("the address was a text of C");
            // SAFETY: a valid list. Raft copies the address.
            let code = unsafe {
                sys::raft_configuration_add(&raw mut list.0, *id, address.as_ptr(), *role as c_int)
            };
            assert_eq!(result(code), Ok(()), "raft refuses the members {members:?}");
        }
        list
    }

    /// # Safety
    /// Raft has filled the list, and does not use it any more.
    pub(super) const unsafe fn from_raw(raw: sys::raft_configuration) -> Self {
        Self(raw)
    }

    /// The list for a call that only reads it.
    pub(super) const fn as_raw(&self) -> sys::raft_configuration {
        self.0
    }

    /// The list for a call that frees it.
    pub(super) fn into_raw(self) -> sys::raft_configuration {
        ManuallyDrop::new(self).0
    }

    pub(super) fn members(&self) -> Vec<Member> {
        // SAFETY: a valid list.
        unsafe { members(self.0) }
    }
}

impl Drop for Configuration {
    fn drop(&mut self) {
        // SAFETY: a valid list that is closed once.
        unsafe { sys::raft_configuration_close(&raw mut self.0) };
    }
}

/// Copies a list of members.
///
/// # Safety
/// The list is valid.
pub(super) unsafe fn members(list: sys::raft_configuration) -> Vec<Member> {
    // SAFETY: the caller's promise.
    let servers = unsafe { items(list.servers, list.n as usize) };

    let mut members = Vec::with_capacity(servers.len());
    for server in servers {
        members.push(Member {
            id: server.id,
            // SAFETY: each server of a valid list has an address.
            address: unsafe { string(server.address) },
            role: Role::from_number(server.role).expect("raft has no other roles"),
        });
    }
    members
}

/// A zeroed structure for raft to fill, with known bytes after it. Those bytes change if the
/// library's structure is larger than our declaration. The structure never moves.
pub(super) struct Guarded<T>(*mut WithGuard<T>);

#[repr(C)]
struct WithGuard<T> {
    value: MaybeUninit<T>,
    guard: [u64; 8],
}

impl<T> Guarded<T> {
    pub(super) fn new() -> Self {
        let value = MaybeUninit::zeroed();
        Self(Box::into_raw(Box::new(WithGuard {
            value,
            guard: GUARD,
        })))
    }

    pub(super) const fn as_ptr(&self) -> *mut T {
        self.0.cast()
    }

    pub(super) fn is_intact(&self) -> bool {
        // SAFETY: the memory lives as long as this, and only raft's thread uses it.
        unsafe { (*self.0).guard == GUARD }
    }
}

impl<T> Drop for Guarded<T> {
    fn drop(&mut self) {
        // SAFETY: the box from `new`, which is freed once.
        drop(unsafe { Box::from_raw(self.0) });
    }
}
