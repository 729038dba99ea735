//! Replaces two functions of musl with versions that have unwind tables, so that stacks can be walked in the static binary.
//!
//! musl has no such tables, and a walk ends at its first function. Every sample is taken in a signal handler, which returns
//! to `__restore_rt`; most threads that wait do so in `syscall`. The linker prefers these definitions to those of the library.
//! A thread that is in another function of musl still has no stack. `cargo xtask dist` tests the result.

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

// Moves the number and six arguments from C's registers to the kernel's. A result from -4095 to -1 is an error number.
std::arch::global_asm!(
    ".pushsection .text.syscall, \"ax\", @progbits",
    ".globl syscall",
    ".type syscall, @function",
    "syscall:",
    ".cfi_startproc",
    "mov rax, rdi",
    "mov rdi, rsi",
    "mov rsi, rdx",
    "mov rdx, rcx",
    "mov r10, r8",
    "mov r8, r9",
    "mov r9, [rsp + 8]",
    "syscall",
    "cmp rax, -4095",
    "jae 2f",
    "ret",
    "2:",
    "push rax",
    ".cfi_adjust_cfa_offset 8",
    "call __errno_location",
    "pop rcx",
    ".cfi_adjust_cfa_offset -8",
    "neg ecx",
    "mov [rax], ecx",
    "mov rax, -1",
    "ret",
    ".cfi_endproc",
    ".size syscall, . - syscall",
    ".popsection",
);
