//! x86-64 stub that gets the time from the kernel and skews it.
//!
//! The stub consists of three parameters followed by the functions. All references are relative, so
//! it is position-independent. The functions follow the System V ABI; a system call clobbers rax,
//! rcx and r11.

use super::Skew;

/// Size of the parameters at the start of the stub: `real_start_ns`, `skewed_ns` and `rate`.
pub(super) const PARAMS_BYTES: usize = 24;

/// Offsets in the stub of the functions that replace those of the vDSO.
pub(super) const CLOCK_GETTIME_OFFSET: usize = 0x51;
pub(super) const GETTIMEOFDAY_OFFSET: usize = 0x66;
pub(super) const TIME_OFFSET: usize = 0xb9;

/// Size of the jump instruction that overwrites the start of a vDSO function.
pub(super) const JUMP_BYTES: usize = 5;

#[rustfmt::skip]
const MACHINE_CODE: [u8; 209] = [
    // 0x18 skew(rsi: timespec): converts a real time to the skewed time in place. Returns 0.
    0x48, 0x69, 0x06, 0x00, 0xca, 0x9a, 0x3b, // imul rax, [rsi], 1000000000
    0x48, 0x03, 0x46, 0x08,                   // add  rax, [rsi+8]
    0x48, 0x2b, 0x05, 0xd6, 0xff, 0xff, 0xff, // sub  rax, [since]
    0x48, 0xf7, 0x2d, 0xdf, 0xff, 0xff, 0xff, // imul [rate]            rdx:rax
    0x48, 0x0f, 0xac, 0xd0, 0x20,             // shrd rax, rdx, 32
    0x48, 0x03, 0x05, 0xcb, 0xff, 0xff, 0xff, // add  rax, [skewed]
    0x31, 0xd2,                               // xor  edx, edx
    0xb9, 0x00, 0xca, 0x9a, 0x3b,             // mov  ecx, 1000000000
    0x48, 0xf7, 0xf1,                         // div  rcx
    0x48, 0x89, 0x06,                         // mov  [rsi], rax
    0x48, 0x89, 0x56, 0x08,                   // mov  [rsi+8], rdx
    0x31, 0xc0,                               // xor  eax, eax
    0xc3,                                     // ret
    // 0x51 clock_gettime(edi: clock, rsi: timespec)
    0xb8, 0xe4, 0x00, 0x00, 0x00,             // mov  eax, 228          clock_gettime
    0x0f, 0x05,                               // syscall
    0x85, 0xc0,                               // test eax, eax
    0x75, 0x09,                               // jnz  out
    0x85, 0xff,                               // test edi, edi
    0x74, 0xb8,                               // jz   skew              CLOCK_REALTIME
    0x83, 0xff, 0x05,                         // cmp  edi, 5
    0x74, 0xb3,                               // je   skew              CLOCK_REALTIME_COARSE
    0xc3,                                     // out: ret
    // 0x66 gettimeofday(rdi: timeval or 0, rsi: timezone or 0)
    0x48, 0x83, 0xec, 0x18,                   // sub  rsp, 24
    0x48, 0x89, 0x7c, 0x24, 0x10,             // mov  [rsp+16], rdi
    0xb8, 0x60, 0x00, 0x00, 0x00,             // mov  eax, 96           gettimeofday
    0x0f, 0x05,                               // syscall
    0x85, 0xc0,                               // test eax, eax
    0x75, 0x3a,                               // jnz  out
    0x48, 0x83, 0x7c, 0x24, 0x10, 0x00,       // cmp  qword [rsp+16], 0
    0x74, 0x32,                               // je   out
    0x31, 0xff,                               // xor  edi, edi
    0x48, 0x89, 0xe6,                         // mov  rsi, rsp
    0xb8, 0xe4, 0x00, 0x00, 0x00,             // mov  eax, 228
    0x0f, 0x05,                               // syscall
    0xe8, 0x85, 0xff, 0xff, 0xff,             // call skew
    0x48, 0x8b, 0x7c, 0x24, 0x10,             // mov  rdi, [rsp+16]
    0x48, 0x8b, 0x04, 0x24,                   // mov  rax, [rsp]
    0x48, 0x89, 0x07,                         // mov  [rdi], rax
    0x48, 0x8b, 0x44, 0x24, 0x08,             // mov  rax, [rsp+8]
    0x31, 0xd2,                               // xor  edx, edx
    0xb9, 0xe8, 0x03, 0x00, 0x00,             // mov  ecx, 1000
    0x48, 0xf7, 0xf1,                         // div  rcx
    0x48, 0x89, 0x47, 0x08,                   // mov  [rdi+8], rax
    0x31, 0xc0,                               // xor  eax, eax
    0x48, 0x83, 0xc4, 0x18,                   // out: add rsp, 24
    0xc3,                                     // ret
    // 0xb9 time(rdi: time_t or 0)
    0x48, 0x83, 0xec, 0x18,                   // sub  rsp, 24
    0x48, 0x89, 0x7c, 0x24, 0x10,             // mov  [rsp+16], rdi
    0x31, 0xff,                               // xor  edi, edi
    0x48, 0x89, 0xe6,                         // mov  rsi, rsp
    0xb8, 0xe4, 0x00, 0x00, 0x00,             // mov  eax, 228
    0x0f, 0x05,                               // syscall
    0xe8, 0x45, 0xff, 0xff, 0xff,             // call skew
    0x48, 0x8b, 0x04, 0x24,                   // mov  rax, [rsp]
    0x48, 0x8b, 0x7c, 0x24, 0x10,             // mov  rdi, [rsp+16]
    0x48, 0x85, 0xff,                         // test rdi, rdi
    0x74, 0x03,                               // jz   out
    0x48, 0x89, 0x07,                         // mov  [rdi], rax
    0x48, 0x83, 0xc4, 0x18,                   // out: add rsp, 24
    0xc3,                                     // ret
];

/// Total size of the stub.
pub(super) const STUB_BYTES: usize = PARAMS_BYTES + MACHINE_CODE.len();

/// Builds the stub for a skewed clock.
pub(super) fn build_stub(skew: Skew) -> Vec<u8> {
    let params = [skew.real_start_ns, skew.skewed_start_ns, skew.rate];
    let mut stub: Vec<u8> = params.iter().flat_map(|n| n.to_le_bytes()).collect();
    stub.extend_from_slice(&MACHINE_CODE);
    stub
}

/// Encodes a jump instruction at offset `from` to offset `to`.
pub(super) fn encode_jump(from: usize, to: usize) -> [u8; JUMP_BYTES] {
    let distance = (to as i64 - (from + JUMP_BYTES) as i64) as i32;
    let mut jump = [0xe9, 0, 0, 0, 0];
    jump[1..].copy_from_slice(&distance.to_le_bytes());
    jump
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn function_offsets_match_constants() {
        let stub = build_stub(Skew {
            real_start_ns: 1,
            skewed_start_ns: 2,
            rate: 3,
        });
        assert_eq!(stub.len(), STUB_BYTES);
        assert_eq!(stub[..PARAMS_BYTES][16], 3);
        // Each function starts after the `ret` of the previous one.
        for at in [CLOCK_GETTIME_OFFSET, GETTIMEOFDAY_OFFSET, TIME_OFFSET] {
            assert_eq!(stub[at - 1], 0xc3, "{at:#x}");
        }
        assert_eq!(stub[CLOCK_GETTIME_OFFSET..][..2], [0xb8, 0xe4]);
        assert_eq!(stub[GETTIMEOFDAY_OFFSET..][..2], stub[TIME_OFFSET..][..2]);
        assert_eq!(stub.last(), Some(&0xc3));
    }

    #[test]
    fn jump_is_relative_to_next_instruction() {
        assert_eq!(encode_jump(0x10, 0x15), [0xe9, 0, 0, 0, 0]);
        assert_eq!(encode_jump(0x10, 0x14), [0xe9, 0xff, 0xff, 0xff, 0xff]);
    }
}
