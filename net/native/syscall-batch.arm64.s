// The loop of syscall-batch.ts for arm64 (AAPCS64). After a change, run test/build/machine-code.test.ts and copy the
// bytes that it reports into that file.
//
// void run(node *table) is called by twalk(3). The table starts with a tree node of 64 bytes, followed by the calls:
//
//   0 function | 8 to 48: six arguments | 56 result
//
// The function's address and the arguments are doubles, and the result is an integer. A null function ends the table.

        .text

        stp     x29, x30, [sp, #-32]!   // Save the frame pointer, the return address and x19.
        mov     x29, sp
        str     x19, [sp, #16]
        add     x19, x0, #64            // x19 points to the current call.
next:
        ldp     d0, d1, [x19]
        fcvtzs  x9, d0                  // x9 is the function.
        cbz     x9, done
        ldp     d2, d3, [x19, #16]
        ldp     d4, d5, [x19, #32]
        ldr     d6, [x19, #48]
        fcvtzs  x0, d1
        fcvtzs  x1, d2
        fcvtzs  x2, d3
        fcvtzs  x3, d4
        fcvtzs  x4, d5
        fcvtzs  x5, d6
        blr     x9
        str     x0, [x19, #56]
        add     x19, x19, #64
        b       next
done:
        ldr     x19, [sp, #16]
        ldp     x29, x30, [sp], #32
        ret
