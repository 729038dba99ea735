//! Gives the return from a signal handler an unwind table, so that stacks can be walked in the static binary.
//!
//! musl has no such tables, and a walk ends at its first function. Every sample is taken in a signal handler, which returns
//! to `__restore_rt`. The linker prefers this definition to that of the library. A thread that is in another function of
//! musl, as most are while they wait, has no stack. `cargo xtask dist` tests the result.

#![allow(unsafe_code)]

// The stack pointer is at the kernel's `ucontext_t`, whose registers begin at offset 40. The `nop` is for unwinders that look
// up the byte before a return address.
std::arch::global_asm!(
    ".pushsection .text.__restore_rt, \"ax\", @progbits",
    ".globl __restore_rt, __restore",
    ".type __restore_rt, @function",
    ".cfi_startproc simple",
    ".cfi_signal_frame",
    ".cfi_def_cfa rsp, 0",
    ".set .Lsaved_at, 40",
    ".irp register, r8, r9, r10, r11, r12, r13, r14, r15, rdi, rsi, rbp, rbx, rdx, rax, rcx, rsp, rip",
    ".cfi_offset \\register, .Lsaved_at",
    ".set .Lsaved_at, .Lsaved_at + 8",
    ".endr",
    "nop",
    "__restore:",
    "__restore_rt:",
    "mov rax, 15", // rt_sigreturn
    "syscall",
    ".cfi_endproc",
    ".size __restore_rt, . - __restore_rt",
    ".popsection",
);
