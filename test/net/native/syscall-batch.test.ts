// Tests batches of C calls with all kinds of arguments.

import t from 'tap'
import { bindFunctions, errno } from '../../../net/native/ffi.ts'
import { Memory } from '../../../net/native/memory.ts'
import { syscallBatch } from '../../../net/native/syscall-batch.ts'

t.test('calls run in order, and the batch returns the result of the last call', async (t) => {
  const batch = syscallBatch()
  const { memcpy, close, socket } = batch.callees
  const memory = new Memory(256)
  memory.bytes.set([1, 2, 3], 0)
  batch.add(memcpy, memory.locate(64), memory.locate(0), 3)
  batch.add(memcpy, memory.locate(128), memory.locate(64), 2)
  const AF_UNIX = 1
  batch.add(socket, AF_UNIX, 1, 0)
  const fd = batch.run()
  t.ok(fd > 2)
  t.same([...memory.bytes.subarray(128, 131)], [1, 2, 0])
  t.equal(batch.call(close, fd), 0)
  // errno is read immediately, because any other code could overwrite it.
  const again = [batch.call(close, fd), errno()]
  const EBADF = 9
  t.same(again, [-1, EBADF])
  t.equal(batch.call(close, -1), -1, 'a negative argument')
})

t.test('all six arguments arrive, also in the last call of a full batch', async (t) => {
  const batch = syscallBatch()
  const { snprintf } = bindFunctions({ snprintf: { arguments: [], return: 'int32' } })
  const memory = new Memory(256)
  memory.bytes.set(Buffer.from('%ld %ld %ld'), 128)
  for (let call = 0; call < 32; call++) {
    batch.add(
      Number(snprintf.pointer),
      memory.locate(0),
      64,
      memory.locate(128),
      call,
      -2,
      2 ** 47 + 1,
    )
  }
  t.throws(() => batch.add(batch.callees.close, -1), /at most 32 calls/)
  const length = batch.run()
  t.equal(Buffer.from(memory.bytes.subarray(0, length)).toString(), '31 -2 140737488355329')
})
