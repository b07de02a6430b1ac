//! Parses this process's vDSO to find its time functions and free space for the stub.
//!
//! All processes of one ABI have the same vDSO, at different addresses. It is an in-memory ELF file
//! with a section table.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;

use zklab_base::error::{ErrorContext, LabError};

use super::stub::{CLOCK_GETTIME_OFFSET, GETTIMEOFDAY_OFFSET, JUMP_BYTES, STUB_BYTES, TIME_OFFSET};

/// `SHT_DYNSYM`.
const SHT_DYNSYM: u32 = 11;
/// Size of an ELF symbol table entry.
const SYMBOL_BYTES: usize = 24;
/// The vDSO functions that return wall-clock time, each with the offset of its replacement in the
/// stub.
const TIME_FUNCTIONS: [(&str, usize); 3] = [
    ("__vdso_clock_gettime", CLOCK_GETTIME_OFFSET),
    ("__vdso_gettimeofday", GETTIMEOFDAY_OFFSET),
    ("__vdso_time", TIME_OFFSET),
];

/// Contents and layout of the vDSO.
#[derive(Debug)]
pub(super) struct Vdso {
    /// Original contents of the mapping.
    bytes: Vec<u8>,
    /// For each time function, its offset in the vDSO and the offset of its replacement in the
    /// stub.
    time_function_offsets: Vec<(usize, usize)>,
    /// Offset of the unused space in which the stub fits.
    pub(super) stub_offset: usize,
}

impl Vdso {
    /// Reads the vDSO of this process.
    ///
    /// # Errors
    /// Fails if the architecture or the vDSO's layout is unsupported.
    pub(super) fn read_own() -> Result<Self, LabError> {
        let unsupported = |reason: &str| {
            LabError::environment(format!(
                "clock faults are unavailable on this host: {reason}"
            ))
        };
        if !cfg!(target_arch = "x86_64") {
            return Err(unsupported(
                "they patch machine code and support only x86-64",
            ));
        }
        let (begin, end) = vdso_range("self")?.ok_or_else(|| {
            unsupported("the kernel does not provide a vDSO")
                .hint("boot with vdso=1, which is the kernel's default")
        })?;
        let mut bytes = vec![0; end - begin];
        let reading = || "cannot read /proc/self/mem".to_owned();
        let memory = File::open("/proc/self/mem").doing(reading)?;
        memory
            .read_exact_at(&mut bytes, begin as u64)
            .doing(reading)?;
        Self::parse(bytes).ok_or_else(|| unsupported("the kernel's vDSO has an unsupported layout"))
    }

    fn parse(bytes: Vec<u8>) -> Option<Self> {
        let functions: Option<Vec<_>> = TIME_FUNCTIONS
            .iter()
            .map(|(name, to)| Some((symbol_offset(&bytes, name)?, *to)))
            .collect();
        // The rest of the last page after the ELF file is unused zeros. Leave a margin, in case the
        // file itself ends with zeros.
        let used = bytes.iter().rposition(|byte| *byte != 0)? + 64;
        let stub_offset = used.next_multiple_of(16);
        (stub_offset + STUB_BYTES <= bytes.len()).then_some(Self {
            time_function_offsets: functions?,
            bytes,
            stub_offset,
        })
    }

    /// Iterates over the time functions: the offset of each, its original first bytes, and the
    /// offset of its replacement in the stub.
    pub(super) fn functions(&self) -> impl Iterator<Item = (usize, &[u8], usize)> {
        let first = |at: usize| &self.bytes[at..at + JUMP_BYTES];
        self.time_function_offsets
            .iter()
            .map(move |(at, to)| (*at, first(*at), *to))
    }
}

/// Returns the start and end address of a process's vDSO, if it has one.
///
/// # Errors
/// Fails if the process has exited.
pub(super) fn vdso_range(process: &str) -> Result<Option<(usize, usize)>, LabError> {
    let file = format!("/proc/{process}/maps");
    let maps = fs::read_to_string(&file).doing(|| format!("cannot read {file}"))?;
    let line = maps.lines().find(|line| line.ends_with("[vdso]"));
    Ok(line.and_then(|line| {
        let (begin, rest) = line.split_once('-')?;
        let (end, _) = rest.split_once(' ')?;
        let number = |hex| usize::from_str_radix(hex, 16).ok();
        Some((number(begin)?, number(end)?))
    }))
}

/// Returns the offset of a dynamic symbol in the ELF image.
fn symbol_offset(elf: &[u8], name: &str) -> Option<usize> {
    if elf.get(..6)? != b"\x7fELF\x02\x01" {
        return None;
    }

    let sections = read_u64(elf, 0x28)?;
    let size = read_u16(elf, 0x3a)?;
    let count = read_u16(elf, 0x3c)?;
    let section = |index: usize| elf.get(sections.checked_add(index * size)?..)?.get(..size);
    let symbols = (0..count)
        .filter_map(section)
        .find(|section| section.get(4..8) == Some(&SHT_DYNSYM.to_le_bytes()))?;

    let contents = |section: &[u8]| {
        let begin = read_u64(section, 0x18)?;
        let length = read_u64(section, 0x20)?;
        elf.get(begin..begin.checked_add(length)?)
    };
    let names = section(read_u32(symbols, 0x28)?).and_then(contents)?;

    let (entries, _) = contents(symbols)?.as_chunks::<SYMBOL_BYTES>();
    let found = entries
        .iter()
        .map(|entry| entry.as_slice())
        .find(|symbol| {
            let entry_name = read_u32(symbol, 0).and_then(|at| names.get(at..));
            entry_name.is_some_and(|own| {
                own.strip_prefix(name.as_bytes())
                    .is_some_and(|rest| rest.first() == Some(&0))
            })
        })?;
    read_u64(found, 8).filter(|at| at + JUMP_BYTES <= elf.len())
}

fn read_u64(bytes: &[u8], at: usize) -> Option<usize> {
    let bytes = bytes.get(at..at + 8)?.try_into().ok()?;
    usize::try_from(u64::from_le_bytes(bytes)).ok()
}

fn read_u32(bytes: &[u8], at: usize) -> Option<usize> {
    let bytes = bytes.get(at..at + 4)?.try_into().ok()?;
    usize::try_from(u32::from_le_bytes(bytes)).ok()
}

fn read_u16(bytes: &[u8], at: usize) -> Option<usize> {
    let bytes = bytes.get(at..at + 2)?.try_into().ok()?;
    Some(usize::from(u16::from_le_bytes(bytes)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(not(target_arch = "x86_64"))]
    fn other_architectures_are_reported_as_unsupported() {
        let error = Vdso::read_own().err().unwrap();
        assert!(error.to_string().contains("only x86-64"), "{error}");
    }

    #[test]
    #[cfg(target_arch = "x86_64")]
    fn own_vdso_has_time_functions_and_free_space() {
        let image = Vdso::read_own().unwrap();
        let mut offsets: Vec<_> = image.functions().map(|(at, _, _)| at).collect();
        offsets.sort_unstable();
        offsets.dedup();
        assert_eq!(offsets.len(), 3);
        assert!(
            offsets
                .iter()
                .all(|at| *at > 0 && at + JUMP_BYTES < image.stub_offset)
        );
        assert!(
            image.bytes[image.stub_offset..]
                .iter()
                .all(|byte| *byte == 0)
        );
    }

    #[test]
    #[cfg(target_arch = "x86_64")]
    fn rejects_invalid_vdso() {
        let whole = Vdso::read_own().unwrap().bytes;
        for length in (0..whole.len()).step_by(7) {
            // Parsing must neither panic nor report free space that does not exist.
            if let Some(image) = Vdso::parse(whole[..length].to_vec()) {
                assert!(image.stub_offset + STUB_BYTES <= length);
            }
        }
        let mut nameless = whole.clone();
        let at = nameless
            .windows(12)
            .position(|w| w == b"__vdso_time\0")
            .unwrap();
        nameless[at] = b'x';
        assert!(Vdso::parse(nameless).is_none());
        // No free space at the end.
        let mut full = whole;
        let last = full.len() - 1;
        full[last] = 1;
        assert!(Vdso::parse(full).is_none());
    }
}
