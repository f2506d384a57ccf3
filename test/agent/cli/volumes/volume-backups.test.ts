// Tests how the commands for backups follow a job.

import t from 'tap'
import { followJob } from '../../../../agent/cli/volumes/volume-backups.ts'
import { memoryIo } from '../support/memory-io.ts'

t.test('a job logs its progress every minute, and names a remedy if it breaks off', async (t) => {
  const written = { out: '', err: '' }
  const io = memoryIo(written, {})
  async function* body() {
    for (let Current = 1; Current <= 7; Current++) {
      await io.sleep(20_000)
      yield Buffer.from(`${JSON.stringify({ Status: 'Restoring', Current, Total: 9 })}\n`)
    }
    throw new Error('the connection was closed')
  }
  const api = { stream: async () => ({ body: body() }) }
  const job = followJob({ api, args: ['db'], io }, { path: '/', query: {}, output: io.stdout })
  await t.rejects(Array.fromAsync(job), /connection was closed; .* repeat the command/)
  t.strictSame(written, { out: '', err: 'Restoring 3B of 9B\nRestoring 6B of 9B\n' })
})
