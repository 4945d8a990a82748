//! Reads a redb file (format 3) without redb, and verifies the checksums that redb keeps in its B-trees.
//!
//! redb checks them only after a crash, and may panic on a damaged page. This reader trusts no byte, and can
//! return the rows that are intact. It never writes.

use orbweave_platform::FileExt;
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
                .all(|root| self.read_tables(*root, &mut |_, _, _| {}))
        };
        let (Some(primary), Some(secondary)) = (&primary, &secondary) else {
            return primary.or(secondary).map_or(FileCondition::Unreadable, |_| FileCondition::Damaged);
        };
        let (newer, older) =
            if self.is_newer(secondary, primary) { (secondary, primary) } else { (primary, secondary) };
        // A power failure can interrupt a commit. It was not acknowledged then.
        let may_be_torn = self.has_flag(FLAG_NOT_CLOSED) && !self.has_flag(FLAG_TWO_PHASE_COMMIT);
        let geometry = [12, 16, 20].map(|at| read_u32(&self.header, at));
        let is_header_sound = self.header.starts_with(MAGIC)
            && geometry == [PAGE_BYTES, 0, PAGES_PER_REGION as usize].map(Some);
        match is_header_sound && (is_sound(newer) || (may_be_torn && is_sound(older))) {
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
                self.read_tables(commit.user_tables, visit)
            }
            (None, secondary) => {
                self.read_tables(secondary.and_then(|commit| commit.user_tables), visit);
                false
            }
        }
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

    fn read_tables(&self, root: Option<PagePointer>, visit: RowVisitor<'_>) -> bool {
        let mut are_tables_whole = true;
        let is_list_whole = self.read_tree(root, Widths::default(), &mut |(name, definition)| {
            are_tables_whole &= parse_table(definition).is_some_and(|(root, widths)| {
                self.read_tree(root, widths, &mut |(key, value)| visit(name, key, value))
            });
        });
        is_list_whole && are_tables_whole
    }

    /// Visits the rows of a tree's intact leaves. Returns whether all pages are intact.
    fn read_tree(&self, root: Option<PagePointer>, widths: Widths, visit: &mut dyn FnMut(Row<'_>)) -> bool {
        let (mut stack, mut is_whole) = (Vec::from_iter(root.map(|root| (root, 0, true))), true);
        while let Some((pointer, depth, is_parent_intact)) = stack.pop() {
            let (offset, page) = self.read_page(pointer.number).unwrap_or_default();
            let matches =
                |used: usize| page.get(..used).is_some_and(|used| xxh3_128(used) == pointer.checksum);
            let is_intact = if let Some((rows, used)) = parse_leaf(&page, widths) {
                matches(used).then(|| rows.into_iter().for_each(&mut *visit)).is_some()
            } else if let Some((children, used)) =
                parse_branch(&page, widths).filter(|_| depth < TREE_DEPTH_MAX)
            {
                let is_intact = matches(used);
                // A damaged branch may still have the right checksums for most of its children.
                if is_intact || is_parent_intact {
                    stack.extend(children.into_iter().rev().map(|child| (child, depth + 1, is_intact)));
                }
                is_intact
            } else {
                false
            };
            if is_intact {
                (self.on_page)(offset, &page);
            }
            is_whole &= is_intact;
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

/// Returns the root and the widths of a table's tree. The values of a multimap table are not looked into.
fn parse_table(definition: &[u8]) -> Option<(Option<PagePointer>, Widths)> {
    let fields = read_array::<52>(definition, 0)?;
    let width = |at: usize| read_u32(&fields, at + 1).filter(|_| fields[at] != 0);
    let widths = Widths { key: width(42), value: width(47).filter(|_| fields[0] == ORDINARY_TABLE) };
    Some((read_pointer(&fields, 10, 18).filter(|_| fields[9] != 0), widths))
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

/// Returns the children of a branch, and the number of bytes that its checksum covers.
fn parse_branch(page: &[u8], widths: Widths) -> Option<(Vec<PagePointer>, usize)> {
    let count = key_count(page, BRANCH)?;
    let (numbers_at, ends_at) = (8 + 16 * (count + 1), 8 + 24 * (count + 1));
    let children = (0..=count).map(|index| read_pointer(page, numbers_at + 8 * index, 8 + 16 * index));
    let mut at = ends_at + widths.key.map_or(4 * count, |_| 0);
    // If the keys are damaged, no checksum matches that of zero bytes.
    let used = take_items(page, &mut at, (count, widths.key, ends_at)).map_or(0, |_| at);
    Some((children.collect::<Option<_>>()?, used))
}
