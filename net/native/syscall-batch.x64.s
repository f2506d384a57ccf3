# The loop of syscall-batch.ts for x86-64 (System V ABI). After a change, run test/build/machine-code.test.ts and copy
# the bytes that it reports into that file.
#
# void run(node *table) is called by twalk(3). The table starts with a tree node of 64 bytes, followed by the calls:
#
#   0 function | 8 to 48: six arguments | 56 result
#
# The function's address and the arguments are doubles, and the result is an integer. A null function ends the table.

        .intel_syntax noprefix
        .text

        push    rbx                     # This also aligns the stack to 16 bytes for the calls.
        lea     rbx, [rdi + 64]         # rbx points to the current call.
next:
        cvttsd2si rax, qword ptr [rbx]
        test    rax, rax
        jz      done
        cvttsd2si rdi, qword ptr [rbx + 8]
        cvttsd2si rsi, qword ptr [rbx + 16]
        cvttsd2si rdx, qword ptr [rbx + 24]
        cvttsd2si rcx, qword ptr [rbx + 32]
        cvttsd2si r8, qword ptr [rbx + 40]
        cvttsd2si r9, qword ptr [rbx + 48]
        call    rax
        mov     [rbx + 56], rax
        add     rbx, 64
        jmp     next
done:
        pop     rbx
        ret
