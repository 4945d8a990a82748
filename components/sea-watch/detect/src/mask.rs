use crate::{Raster, Settings};

/// Per-pixel masks that identify open water.
pub(crate) struct Mask {
    /// Pixels excluded from detection: land, shallows, cloud or outside the scene, plus a margin.
    pub(crate) excluded: Vec<bool>,
    /// Pixels that contain only water. Clutter is estimated from these.
    pub(crate) clear_water: Vec<bool>,
}

pub(crate) fn open_water(raster: &Raster, settings: &Settings) -> Mask {
    let width = raster.width();
    let margin = settings.guard;
    let mut runs = Runs::default();
    let mut excluded = vec![false; raster.level().len()];
    let rows = raster.level().chunks_exact(width).zip(raster.brightness().chunks_exact(width));
    // One entry longer than a row, so that the end of the row closes a run like any other change.
    let mut kinds = vec![PixelKind::Dark; width + 1];
    for ((row, (level, brightness)), excluded) in rows.enumerate().zip(excluded.chunks_exact_mut(width)) {
        for ((kind, &level), &brightness) in kinds.iter_mut().zip(level).zip(brightness) {
            let lit = if level > settings.water_max { PixelKind::Bright } else { PixelKind::Dark };
            *kind = if brightness == 0 { PixelKind::Outside } else { lit };
        }
        runs.push_row(row, &kinds, excluded, margin);
    }
    runs.exclude_large_blobs(settings.target_pixels_max, width, &mut excluded, margin);
    let excluded = dilate_vertically(excluded, width, margin);
    let clear = (raster.level().iter().zip(&excluded))
        .map(|(&level, &excluded)| !excluded && level <= settings.water_max)
        .collect();
    Mask { excluded, clear_water: clear }
}

/// Marks the columns `start..end` of a row as excluded, plus a margin on both sides.
fn exclude_columns(row: &mut [bool], start: usize, end: usize, margin: usize) {
    let end = (end + margin).min(row.len());
    row[start.saturating_sub(margin)..end].fill(true);
}

/// Sets every pixel that lies at most `margin` rows above or below one that is set.
fn dilate_vertically(set: Vec<bool>, width: usize, margin: usize) -> Vec<bool> {
    let mut spread = set.clone();
    for shift in (1..=margin).map(|rows| rows * width).take_while(|&shift| shift < set.len()) {
        or_assign(&mut spread[shift..], &set[..set.len() - shift]);
        or_assign(&mut spread[..set.len() - shift], &set[shift..]);
    }
    spread
}

fn or_assign(to: &mut [bool], from: &[bool]) {
    to.iter_mut().zip(from).for_each(|(to, &from)| *to |= from);
}

#[derive(Clone, Copy, PartialEq)]
#[repr(u8)]
enum PixelKind {
    Dark,
    Bright,
    Outside,
}

struct Run {
    row: u32,
    start: u32,
    end: u32,
}

/// Finds connected components of bright pixels from horizontal runs. Each run is merged with the runs that it
/// touches in the previous row.
#[derive(Default)]
struct Runs {
    runs: Vec<Run>,
    /// Union–find parent of each run. A root points to itself.
    parent: Vec<u32>,
    /// Index of the first run in the previous row that a new run can still touch. `current_row_start` is the
    /// index of the first run in the current row.
    previous_row_start: usize,
    current_row_start: usize,
}

impl Runs {
    fn push_row(&mut self, row: usize, kinds: &[PixelKind], excluded: &mut [bool], margin: usize) {
        self.previous_row_start = self.current_row_start;
        self.current_row_start = self.runs.len();
        let mut start = 0;
        while let Some(&kind) = kinds.get(start) {
            let length = kinds[start..].iter().take_while(|&&next| next == kind).count();
            let end = start + length;
            match kind {
                PixelKind::Bright => {
                    self.push(Run { row: row as u32, start: start as u32, end: end as u32 });
                }
                PixelKind::Outside => exclude_columns(excluded, start, end, margin),
                PixelKind::Dark => {}
            }
            start = end;
        }
    }

    fn push(&mut self, run: Run) {
        let index = self.runs.len();
        self.parent.push(index as u32);
        // Runs in the previous row that end before this run starts cannot touch later runs either.
        while self.previous_row_start < self.current_row_start
            && self.runs[self.previous_row_start].end < run.start
        {
            self.previous_row_start += 1;
        }
        let mut above = self.previous_row_start;
        while above < self.current_row_start && self.runs[above].start <= run.end {
            let (a, b) = (self.root(above), self.root(index));
            let (low, high) = (a.min(b), a.max(b));
            self.parent[high] = low as u32;
            above += 1;
        }
        self.runs.push(run);
    }

    fn root(&mut self, mut index: usize) -> usize {
        while self.parent[index] as usize != index {
            let grandparent = self.parent[self.parent[index] as usize];
            self.parent[index] = grandparent;
            index = grandparent as usize;
        }
        index
    }

    fn exclude_large_blobs(&mut self, pixels_max: u32, width: usize, excluded: &mut [bool], margin: usize) {
        let roots: Vec<usize> = (0..self.runs.len()).map(|index| self.root(index)).collect();
        let mut pixels = vec![0_u32; roots.len()];
        for (run, &root) in self.runs.iter().zip(&roots) {
            pixels[root] += run.end - run.start;
        }
        for (run, &root) in self.runs.iter().zip(&roots) {
            if pixels[root] > pixels_max {
                let row = &mut excluded[run.row as usize * width..][..width];
                exclude_columns(row, run.start as usize, run.end as usize, margin);
            }
        }
    }
}
