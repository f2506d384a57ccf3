// Tests the results and errors of calls into libc.

import t from 'tap'
import { hasCode } from '../../core/base/error.ts'
import { EINVAL } from '../../net/linux/constants.ts'
import { checked, errno, libc, MADV_DONTNEED, resultOrErrno } from '../../net/native/ffi.ts'

t.test('malloc_trim returns 0 or 1', async (t) => {
  t.ok([0, 1].includes(libc().malloc_trim(0n)))
})

t.test('a failed call leaves its errno and becomes an error with its name', async (t) => {
  const result = libc().madvise(1n, 4096n, MADV_DONTNEED) // No page begins at address 1.
  const left = errno()
  t.same([result, left], [-1, EINVAL])
  try {
    checked('madvise of 4096 bytes at 0x1', libc().madvise(1n, 4096n, MADV_DONTNEED))
    t.fail('did not throw')
  } catch (error) {
    t.ok(hasCode(error, 'internal'))
    t.match(error, {
      message: 'madvise of 4096 bytes at 0x1: invalid argument',
      detail: { errno: EINVAL, name: 'EINVAL' },
    })
  }
})

t.test('a call is repeated if a wait may have overwritten its errno', async (t) => {
  const [EAGAIN, EFD_NONBLOCK] = [11, 0o4000]
  const empty = libc().eventfd(0, EFD_NONBLOCK)
  t.teardown(() => void libc().close(empty))
  const overwritten = (times: number): number =>
    resultOrErrno(() => {
      const result = libc().madvise(1n, 4096n, MADV_DONTNEED)
      if (times-- > 0) libc().read(empty, Buffer.alloc(8), 8n)
      return result
    })
  t.strictSame([0, 1, 2, Infinity].map(overwritten), [-EINVAL, -EINVAL, -EINVAL, -EAGAIN])
})
