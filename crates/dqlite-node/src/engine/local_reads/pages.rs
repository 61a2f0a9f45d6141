//! The pages of one database, for readers that see one state each, however long they take.
//!
//! A state is a number of frames in the log. A page is its newest copy in these frames, or that of
//! the main file. Readers take no lock of the engine, and the engine never waits longer than for a
//! copied page. When it changes pages that a reader may still need, they are copied first:
//!
//! ```text
//! checkpoint: write a page of the main file ─► keep the old one for views that read it there
//!             empty the log                 ─► keep frames that newer ones have replaced
//! ```
//!
//! A snapshot that is installed replaces everything at once, and ends the views.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::engine_files::EngineFiles;
use super::log_frames::{LogFrames, PAGE, pages_after};

/// New frames are looked at in pieces, so that a large transaction holds up nobody.
const MAX_NEW_FRAMES: u32 = 2048;
/// Pages that are kept for one view: 128 MiB.
const MAX_KEPT: usize = 32 << 10;

type Page = [u8; PAGE];

/// The pages of one database.
#[derive(Debug, Default)]
pub(in crate::engine) struct DatabasePages(Mutex<Pages>);

#[derive(Debug, Default)]
struct Pages {
    /// `None` while the engine has no such database.
    files: Option<EngineFiles>,
    /// How often the engine has opened the main file and not closed it yet.
    opened: u32,
    /// True while the engine may replace the files.
    is_locked: bool,
    log: LogFrames,
    /// The number of the newest state, and its frames.
    state: u64,
    state_frames: Option<u32>,
    views: Vec<View>,
    next_view: u64,
}

/// What one reader sees.
#[derive(Debug)]
struct View {
    id: u64,
    frames: u32,
    pages: u32,
    /// Pages that have changed since.
    kept: HashMap<u32, Arc<Page>>,
}

/// A view that was opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct OpenedView {
    pub(super) id: u64,
    /// Views of the same state have the same number.
    pub(super) state: u64,
    /// The size of the database.
    pub(super) pages: u32,
}

/// The size of a database in pages.
#[derive(Clone, Copy, Debug)]
pub(in crate::engine) struct PageCounts {
    /// At the last checkpoint.
    pub(in crate::engine) main: u32,
    /// After the last transaction.
    pub(in crate::engine) with_log: u32,
}

impl DatabasePages {
    fn lock(&self) -> MutexGuard<'_, Pages> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The sizes of the database; `None` if its log is empty.
    pub(in crate::engine) fn counts(&self) -> Option<PageCounts> {
        let pages = self.lock();
        let files = pages.files.as_ref()?;
        let last = Some(files.frames()).filter(|frames| *frames > 0)?;
        Some(PageCounts {
            main: files.main_pages(),
            with_log: pages_after(files.frame_header(last)?),
        })
    }

    /// The size of the database in pages after the last transaction.
    pub(in crate::engine) fn size(&self) -> u32 {
        match self.counts() {
            Some(counts) => counts.with_log,
            None => (self.lock().files.as_ref()).map_or(0, EngineFiles::main_pages),
        }
    }

    /// Opens a view of the newest state. `None` if that is not possible now.
    pub(super) fn open_view(&self) -> Option<OpenedView> {
        let mut pages = self.lock();
        if pages.is_locked {
            return None;
        }
        let frames = pages.find_frames(MAX_NEW_FRAMES)?;
        if pages.state_frames != Some(frames) {
            pages.state += 1;
            pages.state_frames = Some(frames);
        }
        let size = match (frames, &pages.files) {
            (0, files) => files.as_ref().map_or(0, EngineFiles::main_pages),
            _ => pages.log.pages(),
        };
        pages.next_view += 1;
        let opened = OpenedView {
            id: pages.next_view,
            state: pages.state,
            pages: size,
        };
        pages.views.push(View {
            id: opened.id,
            frames,
            pages: size,
            kept: HashMap::new(),
        });
        Some(opened)
    }

    pub(super) fn close_view(&self, id: u64) {
        self.lock().views.retain(|view| view.id != id);
    }

    /// Reads a page, counted from 1. Returns false if the view has ended.
    pub(super) fn read(&self, id: u64, number: u32, page: &mut Page) -> bool {
        let pages = self.lock();
        let view = pages.views.iter().find(|view| view.id == id);
        view.is_some_and(|view| pages.read(view, number, page))
    }

    /// Call this when the engine has opened the main file. `open` opens the files for reading.
    pub(super) fn open_file(&self, open: impl FnOnce() -> Option<EngineFiles>) {
        let mut pages = self.lock();
        pages.opened += 1;
        if pages.files.is_none() {
            pages.end_views();
            pages.files = open();
        }
    }

    /// Call this before the engine may replace the files. Then no view can be opened until it has
    /// closed the main file.
    pub(super) fn lock_files(&self) {
        let mut pages = self.lock();
        pages.end_views();
        pages.is_locked = true;
    }

    /// Runs `close`, with which the engine closes the main file. It may then delete the database.
    pub(in crate::engine) fn close_file<R>(&self, close: impl FnOnce() -> R) -> R {
        let mut pages = self.lock();
        pages.is_locked = false;
        pages.opened = pages.opened.saturating_sub(1);
        if pages.opened == 0 && pages.files.as_ref().is_some_and(EngineFiles::is_deleted) {
            pages.end_views();
            pages.files = None;
        }
        close()
    }

    /// Forgets the files before the engine frees them.
    pub(super) fn forget_files(&self) {
        let mut pages = self.lock();
        pages.end_views();
        pages.files = None;
    }

    /// Runs `write`, which changes a page of the main file.
    pub(in crate::engine) fn write_main<R>(&self, number: u32, write: impl FnOnce() -> R) -> R {
        let mut pages = self.lock();
        pages.keep(number..=number);
        write()
    }

    /// Runs `truncate`, which removes the pages of the main file after the first `size`.
    pub(in crate::engine) fn truncate_main<R>(&self, size: u32, truncate: impl FnOnce() -> R) -> R {
        let mut pages = self.lock();
        let all = pages.files.as_ref().map_or(0, EngineFiles::main_pages);
        pages.keep(size.saturating_add(1)..=all);
        truncate()
    }

    /// Runs `empty`, which removes all frames after they were copied into the main file.
    pub(in crate::engine) fn empty_log<R>(&self, empty: impl FnOnce() -> R) -> R {
        let mut pages = self.lock();
        let frames = pages.files.as_ref().map_or(0, EngineFiles::frames);
        if !pages.views.is_empty() {
            pages.keep_replaced_frames(frames);
        }
        pages.log = LogFrames::default();
        // It is still the same state.
        pages.state_frames = (pages.state_frames == Some(frames)).then_some(0);
        empty()
    }
}

impl Pages {
    /// Looks at new frames, `most` at a time, and returns their number when all are known.
    fn find_frames(&mut self, most: u32) -> Option<u32> {
        let Some(files) = &self.files else {
            return Some(0);
        };
        let frames = files.frames();
        let known = self.log.count();
        for frame in known + 1..=frames.min(known.saturating_add(most)) {
            self.log.add(files.frame_header(frame)?);
        }
        (self.log.count() == frames).then_some(frames)
    }

    fn read(&self, view: &View, number: u32, page: &mut Page) -> bool {
        if let Some(kept) = view.kept.get(&number) {
            *page = **kept;
            return true;
        }
        let Some(files) = &self.files else {
            return false;
        };
        match self.log.find(number, view.frames) {
            Some(frame) => files.frame_page(frame, page),
            None => files.main_page(number, page),
        }
    }

    /// Keeps pages of the main file for the views that read them there.
    fn keep(&mut self, numbers: impl Iterator<Item = u32>) {
        let (Some(files), false) = (&self.files, self.views.is_empty()) else {
            return;
        };
        for number in numbers {
            let mut copy = None;
            for view in &mut self.views {
                let reads = number <= view.pages && self.log.find(number, view.frames).is_none();
                if reads && !view.kept.contains_key(&number) {
                    let copy = copy.get_or_insert_with(|| {
                        let mut page = [0; PAGE];
                        files.main_page(number, &mut page).then(|| Arc::new(page))
                    });
                    view.kept.extend(copy.clone().map(|copy| (number, copy)));
                }
            }
        }
        self.views.retain(|view| view.kept.len() <= MAX_KEPT);
    }

    /// Keeps those of all `frames` that views read and that are not in the main file.
    fn keep_replaced_frames(&mut self, frames: u32) {
        self.find_frames(u32::MAX);
        let Some(files) = &self.files else {
            return;
        };
        let size = self.log.pages();
        let mut copies: HashMap<u32, Arc<Page>> = HashMap::new();
        for view in &mut self.views {
            for number in self.log.changed(view.frames) {
                let Some(frame) = self.log.find(number, view.frames) else {
                    continue;
                };
                let is_copied = number <= size && self.log.find(number, frames) == Some(frame);
                if is_copied || number > view.pages || view.kept.contains_key(&number) {
                    continue;
                }
                let copy = copies.entry(frame).or_insert_with(|| {
                    let mut page = [0; PAGE];
                    files.frame_page(frame, &mut page);
                    Arc::new(page)
                });
                view.kept.insert(number, Arc::clone(copy));
            }
            view.frames = 0;
        }
        self.views.retain(|view| view.kept.len() <= MAX_KEPT);
    }

    fn end_views(&mut self) {
        self.views.clear();
        self.log = LogFrames::default();
        self.state_frames = None;
    }
}
