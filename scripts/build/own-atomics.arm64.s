// The replacement for libatomic's __atomic_compare_exchange on arm64, which own-atomics.ts inserts into Node. After a
// change, run test/build/machine-code.test.ts, copy the bytes that it reports into that file, and delete the edited
// copies of Node in node_modules/.cache/skep.
//
//   bool f(size_t size, void *object, void *expected, void *desired, int successOrder, int failureOrder)
//
// If *object equals *expected, the function stores *desired in *object and returns true. Otherwise it copies *object to
// *expected and returns false. It ignores the memory orders and is always sequentially consistent. Node calls it only
// with a size of 8, and any other size traps.

        .text

        cmp     x0, #8
        b.ne    trap
        ldr     x3, [x3]                // x3 is the desired value.
        ldr     x4, [x2]                // x4 is the expected value.
retry:
        ldaxr   x5, [x1]
        cmp     x5, x4
        b.ne    differs
        stlxr   w6, x3, [x1]
        cbnz    w6, retry               // The store fails if the exclusive reservation was lost.
        mov     w0, #1
        ret
differs:
        clrex                           // Release the reservation.
        str     x5, [x2]
        mov     w0, #0
        ret
trap:
        brk     #1
