# The replacement for libatomic's __atomic_compare_exchange on x86-64, which own-atomics.ts inserts into Node. After a
# change, run test/build/machine-code.test.ts, copy the bytes that it reports into that file, and delete the edited
# copies of Node in node_modules/.cache/skep.
#
#   bool f(size_t size, void *object, void *expected, void *desired, int successOrder, int failureOrder)
#
# If *object equals *expected, the function stores *desired in *object and returns true. Otherwise it copies *object to
# *expected and returns false. It ignores the memory orders and is always sequentially consistent. Node calls it only
# with a size of 8, and any other size traps.

        .intel_syntax noprefix
        .text

        cmp     rdi, 8
        jne     trap
        mov     r8, [rcx]               # r8 is the desired value.
        mov     rax, [rdx]              # rax is the expected value.
        lock cmpxchg [rsi], r8          # On a mismatch, this loads the actual value into rax.
        sete    cl
        je      done
        mov     [rdx], rax
done:
        movzx   eax, cl
        ret
trap:
        ud2
