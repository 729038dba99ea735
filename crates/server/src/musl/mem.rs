//! `memcpy`, `memmove`, `memcmp` and `bcmp` for the static binary.
//!
//! musl compares one byte at a time, and copies with string instructions, whose start costs more than most keys take to
//! copy. The linker prefers these definitions to musl's, also for the C libraries. They are assembly because the compiler
//! would turn the same loops into calls of themselves, and use only SSE2, which every x86-64 has.

#![allow(unsafe_code)]

// The destination is in `rdi`, the source in `rsi`, and the length in `rdx`. Short lengths are covered by overlapping loads
// from both ends, which all come before the first store.
std::arch::global_asm!(
    r"
    .pushsection .text.dolmen_mem
    .p2align 4
    .globl dolmen_memmove
    .type dolmen_memmove, @function
dolmen_memmove:
    .cfi_startproc
    mov rax, rdi
    cmp rdx, 16
    jb .Lmove_below_16
    movups xmm0, [rsi]
    movups xmm3, [rsi + rdx - 16]
    cmp rdx, 32
    jbe .Lmove_outer_ends
    movups xmm1, [rsi + 16]
    movups xmm2, [rsi + rdx - 32]
    cmp rdx, 64
    ja .Lmove_long
.Lmove_ends:
    movups [rdi + 16], xmm1
    movups [rdi + rdx - 32], xmm2
.Lmove_outer_ends:
    movups [rdi], xmm0
    movups [rdi + rdx - 16], xmm3
    ret

    // The first and last 32 bytes are in registers. The loops copy what lies between them.
.Lmove_long:
    lea r8, [rdx - 32]
    mov rcx, rdi
    sub rcx, rsi
    cmp rcx, rdx
    jb .Lmove_backward
    cmp rdx, 2048
    jb .Lmove_forward
    // The string instruction is slow if the ranges overlap.
    neg rcx
    cmp rcx, rdx
    jb .Lmove_forward
    mov rcx, rdx
    rep movsb
    ret
.Lmove_forward:
    mov ecx, 32
.Lmove_forward_step:
    movups xmm4, [rsi + rcx]
    movups xmm5, [rsi + rcx + 16]
    movups [rdi + rcx], xmm4
    movups [rdi + rcx + 16], xmm5
    add rcx, 32
    cmp rcx, r8
    jb .Lmove_forward_step
    jmp .Lmove_ends
.Lmove_backward:
    sub r8, 32
    movups xmm4, [rsi + r8]
    movups xmm5, [rsi + r8 + 16]
    movups [rdi + r8], xmm4
    movups [rdi + r8 + 16], xmm5
    cmp r8, 32
    ja .Lmove_backward
    jmp .Lmove_ends

.Lmove_below_16:
    cmp edx, 8
    jb .Lmove_below_8
    mov rcx, [rsi]
    mov r8, [rsi + rdx - 8]
    mov [rdi], rcx
    mov [rdi + rdx - 8], r8
    ret
.Lmove_below_8:
    cmp edx, 4
    jb .Lmove_below_4
    mov ecx, [rsi]
    mov r8d, [rsi + rdx - 4]
    mov [rdi], ecx
    mov [rdi + rdx - 4], r8d
    ret
.Lmove_below_4:
    cmp edx, 1
    jb .Lmove_done
    movzx ecx, byte ptr [rsi]
    je .Lmove_first
    movzx r8d, word ptr [rsi + rdx - 2]
    mov [rdi + rdx - 2], r8w
.Lmove_first:
    mov [rdi], cl
.Lmove_done:
    ret
    .cfi_endproc
    .size dolmen_memmove, . - dolmen_memmove

    // Compares `rdx` bytes at `rdi` and `rsi`; `rcx` is the offset.
    .p2align 4
    .globl dolmen_memcmp
    .type dolmen_memcmp, @function
dolmen_memcmp:
    .cfi_startproc
    xor ecx, ecx
    cmp rdx, 16
    jb .Lcompare_below_16
    sub rdx, 16
.Lcompare_block:
    movdqu xmm0, [rdi + rcx]
    movdqu xmm1, [rsi + rcx]
    pcmpeqb xmm0, xmm1
    pmovmskb eax, xmm0
    xor eax, 0xffff
    jnz .Lcompare_in_block
    cmp rcx, rdx
    je .Lcompare_done
    // The last block overlaps the one before it.
    add rcx, 16
    cmp rcx, rdx
    cmova rcx, rdx
    jmp .Lcompare_block
.Lcompare_in_block:
    bsf eax, eax
.Lcompare_differing_byte:
    add rcx, rax
    movzx eax, byte ptr [rdi + rcx]
    movzx edx, byte ptr [rsi + rcx]
    sub eax, edx
.Lcompare_done:
    ret

.Lcompare_below_16:
    xor eax, eax
    cmp edx, 8
    jb .Lcompare_bytes
    mov rax, [rdi]
    xor rax, [rsi]
    jnz .Lcompare_in_word
    lea rcx, [rdx - 8]
    mov rax, [rdi + rcx]
    xor rax, [rsi + rcx]
    jz .Lcompare_done
.Lcompare_in_word:
    bsf rax, rax
    shr eax, 3
    jmp .Lcompare_differing_byte
.Lcompare_bytes:
    cmp ecx, edx
    je .Lcompare_done
    movzx eax, byte ptr [rdi + rcx]
    movzx r8d, byte ptr [rsi + rcx]
    inc ecx
    sub eax, r8d
    jz .Lcompare_bytes
    ret
    .cfi_endproc
    .size dolmen_memcmp, . - dolmen_memcmp

    .if {replaces_musl}
    .globl memcpy, memmove, memcmp, bcmp
    .set memcpy, dolmen_memmove
    .set memmove, dolmen_memmove
    .set memcmp, dolmen_memcmp
    .set bcmp, dolmen_memcmp
    .endif
    .popsection
    ",
    replaces_musl = const cfg!(target_env = "musl") as u8,
);

#[cfg(test)]
mod tests {
    unsafe extern "C" {
        fn dolmen_memmove(to: *mut u8, from: *const u8, len: usize) -> *mut u8;
        fn dolmen_memcmp(left: *const u8, right: *const u8, len: usize) -> i32;
    }

    fn pattern(len: usize) -> Vec<u8> {
        (0..len).map(|at| (at % 251) as u8).collect()
    }

    #[test]
    fn a_move_changes_exactly_its_destination_at_any_overlap() {
        for len in (0..200).chain([2047, 2048, 2049, 5000]) {
            let before = pattern(2 * len + 100);
            for distance in (0..70).chain([len.saturating_sub(1), len, len + 1]) {
                for (from, to) in [(7, 7 + distance), (7 + distance, 7)] {
                    let mut bytes = before.clone();
                    let base = bytes.as_mut_ptr();
                    // SAFETY: both ranges lie within `bytes`.
                    unsafe { assert_eq!(dolmen_memmove(base.add(to), base.add(from), len), base.add(to)) };
                    let origin = |at| if (to..to + len).contains(&at) { at - to + from } else { at };
                    let wrong = (0..bytes.len()).find(|at| bytes[*at] != before[origin(*at)]);
                    assert_eq!(wrong, None, "{len} bytes from {from} to {to}");
                }
            }
        }
    }

    #[test]
    fn the_first_differing_byte_decides_a_comparison() {
        for len in 0..100 {
            for at in 0..=len {
                let (mut low, mut high) = (pattern(len + 1), pattern(len + 1));
                low[at..].fill(0xff);
                high[at..].fill(0);
                (low[at], high[at]) = (0x7f, 0x80);
                // SAFETY: both have more than `len` bytes.
                let compare = |a: &[u8], b: &[u8]| unsafe { dolmen_memcmp(a.as_ptr(), b.as_ptr(), len) }.signum();
                let sign = i32::from(at < len);
                assert_eq!((compare(&high, &low), compare(&low, &high)), (sign, -sign), "{at} of {len}");
            }
        }
    }
}
