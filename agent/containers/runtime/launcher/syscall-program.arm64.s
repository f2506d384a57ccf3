// The interpreter of syscall-program.ts for arm64. It is the entry point of every launcher and runs as root. After a
// change, run test/build/machine-code.test.ts and copy the bytes that it reports into that file.
//
// An instruction consists of ten words of eight bytes:
//
//   0 operation | 8 to 48: six arguments | 56 address of the result | 64 next if negative | 72 next if zero
//
// An operation of 0 or more is a system call. -1 subtracts the second argument from the first, -2 loads a signed 32-bit
// number, and -3 loads a 64-bit number. Each of the last three words is ignored if it is 0. The interpreter uses no
// stack and never returns: a program ends with exit_group or execve.

        .equ    INSTRUCTIONS, 0x501000  // instructionsBase
        .equ    FAILURE, 0x10000000     // failureAddress
        .equ    INSTRUCTION_BYTES, 80
        .text

        movz    x19, #(INSTRUCTIONS & 0xffff)   // x19 points to the current instruction.
        movk    x19, #(INSTRUCTIONS >> 16), lsl #16
fetch:
        ldr     x8, [x19]               // The operation and its arguments go into the system call registers.
        ldp     x0, x1, [x19, #8]
        ldp     x2, x3, [x19, #24]
        ldp     x4, x5, [x19, #40]
        tbnz    x8, #63, builtin        // Bit 63 is the sign.
        svc     #0
store:                                  // x0 is the result.
        ldr     x9, [x19, #56]
        cbz     x9, branch
        str     x0, [x9]
branch:
        tbnz    x0, #63, negative
        cbz     x0, zero
advance:
        add     x19, x19, #INSTRUCTION_BYTES
        b       fetch
negative:
        ldr     x9, [x19, #64]
        cbz     x9, advance
        mov     x10, #FAILURE           // Record the instruction and its result for the error report.
        stp     x19, x0, [x10]
        b       jump
zero:
        ldr     x9, [x19, #72]
        cbz     x9, advance
jump:
        mov     x19, x9
        b       fetch
builtin:
        cmn     x8, #1
        b.eq    subtract                // The operation is -1.
        cmn     x8, #2
        b.eq    load4                   // The operation is -2.
        ldr     x0, [x0]
        b       store
subtract:
        sub     x0, x0, x1
        b       store
load4:
        ldrsw   x0, [x0]
        b       store
