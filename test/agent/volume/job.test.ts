// Tests the streams, pauses and errors of a job's thread.

import { randomBytes } from 'node:crypto'
import { Duplex } from 'node:stream'
import { buffer } from 'node:stream/consumers'
import t from 'tap'
import { type JobOptions, runJob } from '../../../agent/volume/job.ts'
import { CodedError } from '../../../core/base/error.ts'
import { connect } from './sync/pair.ts'

const program = 'test/agent/volume/job.program.ts'
const { signal } = new AbortController()

t.test('a stream carries more than its window in both directions', async (t) => {
  const [ours, stream] = connect()
  stream.once('finish', () => ours.push(null))
  const data = randomBytes(20_000_000)
  for (let at = 0; at < data.length; at += 100_000) ours.write(data.subarray(at, at + 100_000))
  stream.push(null)
  const [echoed] = await Promise.all([buffer(ours), runJob(program, 'echo', { signal, stream })])
  t.ok(echoed.equals(data))
})

t.test('a slow reader holds the thread back, and gets all of its output', async (t) => {
  let [writtenBytes, bufferedBytesMax] = [0, 0]
  const stream: Duplex = new Duplex({
    read: () => undefined,
    write: (chunk: Buffer, _, callback) => {
      bufferedBytesMax = Math.max(bufferedBytesMax, stream.writableLength)
      writtenBytes += chunk.length
      setTimeout(callback, 5)
    },
  })
  await runJob(program, 'flood', { signal, stream })
  await new Promise((resolve) => stream.end(resolve))
  t.equal(writtenBytes, 32 * 1024 * 1024)
  t.ok(bufferedBytesMax <= 5 * 1024 * 1024)
})

t.test('errors keep their code, and a full disk is disk-full', async (t) => {
  await t.rejects(runJob(program, 'fill', { signal }), { code: 'disk-full' })
  const [, stream] = connect()
  const job = runJob(program, 'echo', { signal, stream })
  stream.destroy(new CodedError('forbidden', 'the node was removed'))
  await t.rejects(job, { code: 'forbidden', message: 'the node was removed' })
})

t.test('work that outlasts its pause fails with timeout', async (t) => {
  const [ours, stream] = connect()
  const paused: JobOptions['paused'] = (work) => {
    const limit = new AbortController()
    const running = work(limit.signal)
    limit.abort()
    ours.write('late')
    return running
  }
  await t.rejects(runJob(program, 'pause', { signal, stream, paused }), { code: 'timeout' })
})

t.test('a job that is aborted in a pause ends the pause before it rejects', async (t) => {
  const controller = new AbortController()
  let isPaused = false
  const paused: JobOptions['paused'] = async (work) => {
    isPaused = true
    controller.abort(new CodedError('conflict', 'the move was canceled'))
    const result = await work(signal)
    isPaused = false
    return result
  }
  const options = { signal: controller.signal, stream: connect()[1], paused }
  await t.rejects(runJob(program, 'pause', options), { code: 'conflict' })
  t.equal(isPaused, false)
})
