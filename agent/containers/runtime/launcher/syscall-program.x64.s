# The interpreter of syscall-program.ts for x86-64. It is the entry point of every launcher and runs as root. After a
# change, run test/build/machine-code.test.ts and copy the bytes that it reports into that file.
#
# An instruction consists of ten words of eight bytes:
#
#   0 operation | 8 to 48: six arguments | 56 address of the result | 64 next if negative | 72 next if zero
#
# An operation of 0 or more is a system call. -1 subtracts the second argument from the first, -2 loads a signed 32-bit
# number, and -3 loads a 64-bit number. Each of the last three words is ignored if it is 0. The interpreter uses no
# stack and never returns: a program ends with exit_group or execve.

        .intel_syntax noprefix
        .equ    INSTRUCTIONS, 0x501000  # instructionsBase
        .equ    FAILURE, 0x10000000     # failureAddress
        .equ    INSTRUCTION_BYTES, 80
        .text

        mov     ebx, INSTRUCTIONS       # rbx points to the current instruction.
fetch:
        mov     rax, [rbx]              # The operation and its arguments go into the system call registers.
        mov     rdi, [rbx + 8]
        mov     rsi, [rbx + 16]
        mov     rdx, [rbx + 24]
        mov     r10, [rbx + 32]
        mov     r8, [rbx + 40]
        mov     r9, [rbx + 48]
        test    rax, rax
        js      builtin
        syscall
store:                                  # rax is the result.
        mov     rcx, [rbx + 56]
        test    rcx, rcx
        jz      branch
        mov     [rcx], rax
branch:
        test    rax, rax
        js      negative
        jz      zero
advance:
        add     rbx, INSTRUCTION_BYTES
        jmp     fetch
negative:
        mov     rcx, [rbx + 64]
        test    rcx, rcx
        jz      advance
        mov     [FAILURE], rbx          # Record the instruction and its result for the error report.
        mov     [FAILURE + 8], rax
        jmp     jump
zero:
        mov     rcx, [rbx + 72]
        test    rcx, rcx
        jz      advance
jump:
        mov     rbx, rcx
        jmp     fetch
builtin:
        inc     rax
        jz      subtract                # The operation was -1.
        inc     rax
        jz      load4                   # The operation was -2.
        mov     rax, [rdi]
        jmp     store
subtract:
        mov     rax, rdi
        sub     rax, rsi
        jmp     store
load4:
        movsxd  rax, dword ptr [rdi]
        jmp     store
