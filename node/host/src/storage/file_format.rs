//! Reads a redb file (format 3) without redb, and verifies the checksums that redb keeps in its B-trees.
//!
//! redb checks them only after a crash, and may panic on a damaged page. This reader trusts no byte, and can
//! return the rows that are intact: those that a chain of checksums connects to the header. It never writes.

use orbweave_platform::FileExt;
use std::cell::Cell;
use std::fs::File;
use xxhash_rust::xxh3::xxh3_128;

pub const PAGE_BYTES: usize = 4_096;
pub const HEADER_BYTES: usize = 320;
const MAGIC: &[u8] = b"redb\x1a\x0a\xa9\x0d\x0a";
const FORMAT_VERSION: u8 = 3;
const PAGES_PER_REGION: u64 = 1 << 20;
const SLOT_BYTES: usize = 128;
const FLAG_SECOND_SLOT_IS_PRIMARY: u8 = 1;
const FLAG_NOT_CLOSED: u8 = 2;
const FLAG_TWO_PHASE_COMMIT: u8 = 4;
const LEAF: u8 = 1;
const BRANCH: u8 = 2;
const ORDINARY_TABLE: u8 = 3;
const TREE_DEPTH_MAX: usize = 64;
/// The number of damaged branches in one commit in which the reader searches for a flipped bit.
const CORRECTIONS_MAX: usize = 256;

/// The result of verifying a database file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileCondition {
    /// The commit that redb would open is intact.
    Sound,
    /// Some pages are damaged, or the header is in part. The other rows can be read.
    Damaged,
    /// The file has no valid header.
    Unreadable,
}

/// The location of a page, and the checksum that its parent has for it.
#[derive(Clone, Copy)]
struct PagePointer {
    number: u64,
    checksum: u128,
}

struct Commit {
    id: u64,
    user_tables: Option<PagePointer>,
    system_tables: Option<PagePointer>,
}

/// The lengths of a tree's keys and values, if they are fixed.
#[derive(Clone, Copy, Default)]
struct Widths {
    key: Option<usize>,
    value: Option<usize>,
}

struct Table {
    root: Option<PagePointer>,
    widths: Widths,
    rows: u64,
}

type Row<'a> = (&'a [u8], &'a [u8]);

/// Receives the name of a table, a key and a value.
pub type RowVisitor<'a> = &'a mut dyn FnMut(&[u8], &[u8], &[u8]);

pub struct FileReader<'a> {
    file: &'a File,
    file_bytes: u64,
    header: [u8; HEADER_BYTES],
    /// Receives the offset and the contents of each verified page.
    on_page: &'a dyn Fn(u64, &[u8]),
}

impl<'a> FileReader<'a> {
    pub fn new(file: &'a File, on_page: &'a dyn Fn(u64, &[u8])) -> std::io::Result<Self> {
        let (file_bytes, mut header) = (file.metadata()?.len(), [0; HEADER_BYTES]);
        if file_bytes >= HEADER_BYTES as u64 {
            file.read_exact_at(&mut header, 0)?;
        }
        Ok(Self { file, file_bytes, header, on_page })
    }

    pub fn verify(&self) -> FileCondition {
        let (primary, secondary) = self.commits();
        let is_sound = |commit: &Commit| {
            [commit.user_tables, commit.system_tables]
                .iter()
                .all(|root| self.read_tables(*root, 0, &mut |_, _, _| {}) == 0)
        };
        let (Some(primary), Some(secondary)) = (&primary, &secondary) else {
            return primary.or(secondary).map_or(FileCondition::Unreadable, |_| FileCondition::Damaged);
        };
        let (newer, older) =
            if self.is_newer(secondary, primary) { (secondary, primary) } else { (primary, secondary) };
        let geometry = [12, 16, 20].map(|at| read_u32(&self.header, at));
        let is_header_sound = self.header.starts_with(MAGIC)
            && geometry == [PAGE_BYTES, 0, PAGES_PER_REGION as usize].map(Some);
        match is_header_sound && (is_sound(newer) || (self.may_be_torn() && is_sound(older))) {
            true => FileCondition::Sound,
            false => FileCondition::Damaged,
        }
    }

    /// Visits the intact rows of the last commit, by table and key. Returns whether those are all its rows.
    pub fn read_rows(&self, visit: RowVisitor<'_>) -> bool {
        match self.commits() {
            (Some(primary), secondary) => {
                let commit =
                    secondary.filter(|secondary| self.is_newer(secondary, &primary)).unwrap_or(primary);
                self.read_tables(commit.user_tables, CORRECTIONS_MAX, visit) == 0
            }
            (None, secondary) => {
                self.read_tables(secondary.and_then(|commit| commit.user_tables), CORRECTIONS_MAX, visit);
                false
            }
        }
    }

    /// Like [`Self::read_rows`], for a file that no process has open. If the last commit may be torn, and the one
    /// before it has lost fewer rows, visits that one.
    pub fn read_rows_after_crash(&self, visit: RowVisitor<'_>) -> bool {
        if let (Some(primary), Some(secondary)) = self.commits()
            && self.may_be_torn()
        {
            let (newer, older) =
                if self.is_newer(&secondary, &primary) { (secondary, primary) } else { (primary, secondary) };
            let lost_rows =
                |commit: &Commit| self.read_tables(commit.user_tables, CORRECTIONS_MAX, &mut |_, _, _| {});
            if lost_rows(&older) < lost_rows(&newer) {
                self.read_tables(older.user_tables, CORRECTIONS_MAX, visit);
                return false;
            }
        }
        self.read_rows(visit)
    }

    /// Returns whether a crash may have interrupted the last commit. It was not acknowledged then.
    fn may_be_torn(&self) -> bool {
        self.has_flag(FLAG_NOT_CLOSED) && !self.has_flag(FLAG_TWO_PHASE_COMMIT)
    }

    fn has_flag(&self, flag: u8) -> bool {
        self.header[MAGIC.len()] & flag != 0
    }

    fn is_newer(&self, secondary: &Commit, primary: &Commit) -> bool {
        secondary.id > primary.id && !self.has_flag(FLAG_TWO_PHASE_COMMIT)
    }

    /// Returns the commits in the primary and the secondary slot of the header.
    fn commits(&self) -> (Option<Commit>, Option<Commit>) {
        let primary = usize::from(self.has_flag(FLAG_SECOND_SLOT_IS_PRIMARY));
        let slot = |index: usize| parse_commit(self.header.get(64 + index * SLOT_BYTES..)?);
        (slot(primary), slot(1 - primary))
    }

    /// Visits the intact rows, and tries to correct up to `corrections` branches. Returns the number of rows that are
    /// lost, or `u64::MAX` if the list of tables is damaged.
    fn read_tables(&self, root: Option<PagePointer>, corrections: usize, visit: RowVisitor<'_>) -> u64 {
        let (corrections, mut lost_rows) = (Cell::new(corrections), 0_u64);
        let is_list_whole =
            self.read_tree(root, Widths::default(), &corrections, &mut |(name, definition)| {
                let lost = parse_table(definition).map_or(u64::MAX, |Table { root, widths, mut rows }| {
                    let is_whole = self.read_tree(root, widths, &corrections, &mut |(key, value)| {
                        rows = rows.saturating_sub(1);
                        visit(name, key, value);
                    });
                    if is_whole { 0 } else { rows.max(1) }
                });
                lost_rows = lost_rows.saturating_add(lost);
            });
        if is_list_whole { lost_rows } else { u64::MAX }
    }

    /// Visits the rows of a tree's intact leaves. Returns whether those are all its rows.
    fn read_tree(
        &self,
        root: Option<PagePointer>,
        widths: Widths,
        corrections: &Cell<usize>,
        visit: &mut dyn FnMut(Row<'_>),
    ) -> bool {
        let (mut stack, mut is_whole) = (Vec::from_iter(root.map(|root| (root, 0))), true);
        while let Some((PagePointer { number, checksum }, depth)) = stack.pop() {
            let (offset, page) = self.read_page(number).unwrap_or_default();
            if let Some((rows, used)) = parse_leaf(&page, widths)
                && has_checksum(&page, used, checksum)
            {
                (self.on_page)(offset, &page);
                rows.into_iter().for_each(&mut *visit);
                continue;
            }
            let children = verified_children(&page, widths, checksum)
                .inspect(|_| (self.on_page)(offset, &page))
                .or_else(|| correct_branch(page, widths, checksum, corrections))
                .filter(|_| depth < TREE_DEPTH_MAX);
            is_whole &= children.is_some();
            stack.extend(children.into_iter().flatten().rev().map(|child| (child, depth + 1)));
        }
        is_whole
    }

    /// Returns the offset and the contents of a page, or `None` if it cannot be read.
    fn read_page(&self, number: u64) -> Option<(u64, Vec<u8>)> {
        let order = number >> 59;
        let (region, index) = ((number >> 20) % PAGES_PER_REGION, number & ((PAGES_PER_REGION - 1) >> order));
        let offset = (1 + region * PAGES_PER_REGION + (index << order)) * PAGE_BYTES as u64;
        let bytes = Some((PAGE_BYTES as u64) << order).filter(|bytes| offset + bytes <= self.file_bytes)?;
        let mut page = vec![0; usize::try_from(bytes).ok()?];
        self.file.read_exact_at(&mut page, offset).ok()?;
        Some((offset, page))
    }
}

fn read_array<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}

fn read_u32(bytes: &[u8], at: usize) -> Option<usize> {
    read_array(bytes, at).map(|number| u32::from_le_bytes(number) as usize)
}

fn read_pointer(bytes: &[u8], number_at: usize, checksum_at: usize) -> Option<PagePointer> {
    Some(PagePointer {
        number: u64::from_le_bytes(read_array(bytes, number_at)?),
        checksum: u128::from_le_bytes(read_array(bytes, checksum_at)?),
    })
}

fn parse_commit(slot: &[u8]) -> Option<Commit> {
    let (fields, checksum) = (read_array::<112>(slot, 0)?, u128::from_le_bytes(read_array(slot, 112)?));
    let root = |flag_at: usize, at: usize| read_pointer(&fields, at, at + 8).filter(|_| fields[flag_at] != 0);
    (fields[0] == FORMAT_VERSION && xxh3_128(&fields) == checksum).then_some(Commit {
        id: u64::from_le_bytes(read_array(&fields, 104)?),
        user_tables: root(1, 8),
        system_tables: root(2, 40),
    })
}

/// Parses the definition of a table. The values of a multimap table are not looked into.
fn parse_table(definition: &[u8]) -> Option<Table> {
    let fields = read_array::<52>(definition, 0)?;
    let width = |at: usize| read_u32(&fields, at + 1).filter(|_| fields[at] != 0);
    let widths = Widths { key: width(42), value: width(47).filter(|_| fields[0] == ORDINARY_TABLE) };
    let root = read_pointer(&fields, 10, 18).filter(|_| fields[9] != 0);
    Some(Table { root, widths, rows: u64::from_le_bytes(read_array(&fields, 1)?) })
}

/// Returns the number of keys in a page of the given kind.
fn key_count(page: &[u8], kind: u8) -> Option<usize> {
    let [found, _, low, high] = read_array(page, 0)?;
    (found == kind).then_some(usize::from(u16::from_le_bytes([low, high])))
}

/// Splits off `count` items that start at `*start`, and advances it. Items of variable length have their ends
/// listed at `ends_at`.
fn take_items<'a>(
    page: &'a [u8],
    start: &mut usize,
    (count, width, ends_at): (usize, Option<usize>, usize),
) -> Option<Vec<&'a [u8]>> {
    let item = |index: usize| {
        let end =
            width.map_or_else(|| read_u32(page, ends_at + 4 * index), |width| start.checked_add(width))?;
        page.get(std::mem::replace(start, end)..end)
    };
    (0..count).map(item).collect()
}

/// Returns the rows of a leaf, and the number of bytes that its checksum covers.
fn parse_leaf(page: &[u8], widths: Widths) -> Option<(Vec<Row<'_>>, usize)> {
    let count = key_count(page, LEAF)?;
    let ends_bytes = |width: Option<usize>| width.map_or(4 * count, |_| 0);
    let value_ends_at = 4 + ends_bytes(widths.key);
    let mut at = value_ends_at + ends_bytes(widths.value);
    let keys = take_items(page, &mut at, (count, widths.key, 4))?;
    let values = take_items(page, &mut at, (count, widths.value, value_ends_at))?;
    Some((keys.into_iter().zip(values).collect(), at))
}

fn has_checksum(page: &[u8], used_bytes: usize, checksum: u128) -> bool {
    page.get(..used_bytes).is_some_and(|used| xxh3_128(used) == checksum)
}

/// Returns the children of a branch, if it has the checksum.
fn verified_children(page: &[u8], widths: Widths, checksum: u128) -> Option<Vec<PagePointer>> {
    let count = key_count(page, BRANCH)?;
    let (numbers_at, ends_at) = (8 + 16 * (count + 1), 8 + 24 * (count + 1));
    let used = match widths.key {
        Some(width) => width.checked_mul(count)?.checked_add(ends_at)?,
        None => read_u32(page, ends_at + 4 * count.checked_sub(1)?)?,
    };
    let children = (0..=count).map(|index| read_pointer(page, numbers_at + 8 * index, 8 + 16 * index));
    has_checksum(page, used, checksum).then(|| children.collect())?
}

/// Returns the children of a branch in which one bit is flipped. A search uses up one of the `corrections`.
///
/// No other branch with a wrong checksum can be followed. After a torn commit or a lost write, it is an old page of
/// any table, and its children may still be intact.
fn correct_branch(
    mut page: Vec<u8>,
    widths: Widths,
    checksum: u128,
    corrections: &Cell<usize>,
) -> Option<Vec<PagePointer>> {
    // The time grows with the square of the size, and large pages are almost always leaves.
    let remaining = corrections.get().checked_sub(1).filter(|_| page.len() == PAGE_BYTES)?;
    let suspect_bytes = if page[0] == BRANCH {
        corrections.set(remaining);
        PAGE_BYTES
    } else {
        1
    };
    (0..8 * suspect_bytes).find_map(|bit| {
        page[bit / 8] ^= 1 << (bit % 8);
        let children = verified_children(&page, widths, checksum);
        page[bit / 8] ^= 1 << (bit % 8);
        children
    })
}
