//! Roots: the snapshots of format 2, which name the tree of each database. PURE.
//!
//! ```text
//! u64 format 2, u32 number of slots in the page file, u32 number of databases
//! for each: u32 number of pages, u32 length of the name, the name, the link to the top
//! ```

use std::io::{self, Read};

use super::link::{LINK_BYTES, Link};

/// SQLite opens no database with a name of even half this length.
const MAX_NAME_BYTES: u32 = 1024;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Root {
    /// The number of slots beyond which no link leads. A file that was cut must not get new blocks
    /// there.
    pub(crate) slots: u32,
    pub(crate) databases: Vec<RootEntry>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct RootEntry {
    pub(crate) name: Vec<u8>,
    pub(crate) page_count: u32,
    /// The link to the top of the database's tree.
    pub(crate) top: Link,
}

impl Root {
    /// The first word of a root.
    pub(crate) const FORMAT: [u8; 8] = 2_u64.to_le_bytes();

    pub(crate) fn encode(&self) -> Vec<u8> {
        let count = |length: usize| u32::try_from(length).expect("a short list").to_le_bytes();

        let mut bytes = Self::FORMAT.to_vec();
        bytes.extend(self.slots.to_le_bytes());
        bytes.extend(count(self.databases.len()));

        for database in &self.databases {
            bytes.extend(database.page_count.to_le_bytes());
            bytes.extend(count(database.name.len()));
            bytes.extend(&database.name);
            bytes.extend(database.top.encode());
        }
        bytes
    }

    /// Reads a root, up to the end of the input. The input comes from a disk or a peer, and may
    /// have any bytes.
    pub(crate) fn read(input: &mut dyn Read) -> io::Result<Self> {
        if read_array(input)? != Self::FORMAT {
            return Err(io::Error::other("the snapshot is not a root"));
        }
        let slots = read_number(input)?;
        let count = read_number(input)?;

        // The list grows with the input, because a damaged count could ask for any amount of
        // memory.
        let mut databases = Vec::new();
        for _ in 0..count {
            databases.push(read_entry(input)?);
        }

        // A strict order also excludes two databases of one name.
        if !databases.is_sorted_by(|one, next| one.name < next.name) {
            return Err(io::Error::other("the names in the root are out of order"));
        }
        if input.read(&mut [0])? > 0 {
            return Err(io::Error::other(
                "bytes follow the last database of the root",
            ));
        }
        Ok(Self { slots, databases })
    }
}

fn read_entry(input: &mut dyn Read) -> io::Result<RootEntry> {
    let page_count = read_number(input)?;
    let name_bytes = read_number(input)?;
    if page_count == 0 || name_bytes > MAX_NAME_BYTES {
        return Err(io::Error::other(format!(
            "the root has a database with {page_count} pages and a name of {name_bytes} bytes"
        )));
    }

    let mut name = vec![0; name_bytes as usize];
    input.read_exact(&mut name)?;
    if name.contains(&0) {
        return Err(io::Error::other("a name in the root has a NUL"));
    }

    let top = Link::decode(&read_array::<LINK_BYTES>(input)?);
    Ok(RootEntry {
        name,
        page_count,
        top,
    })
}

fn read_number(input: &mut dyn Read) -> io::Result<u32> {
    read_array(input).map(u32::from_le_bytes)
}

fn read_array<const N: usize>(input: &mut dyn Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    input.read_exact(&mut bytes)?;
    Ok(bytes)
}
