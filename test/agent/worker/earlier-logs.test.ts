// Tests the logs that a worker keeps of the containers which it has replaced within one task.

import { writeFileSync } from 'node:fs'
import t from 'tap'
import { realDisk } from '../../../agent/storage/disk.ts'
import { EarlierLogs } from '../../../agent/worker/earlier-logs.ts'
import { decodeText, encodeText } from '../../../core/base/text.ts'
import { scratchDirectory } from '../../support/scratch.ts'

function open(directory: string) {
  let [current, count] = [[], 0]
  const executor = {
    async *logs(_id, { tail = Infinity }) {
      yield tail === 0 ? [] : current.slice(-tail)
    },
  }
  const logs = new EarlierLogs({ disk: realDisk, directory, executor, log: () => undefined })
  const write = (...lines: string[]): void => {
    const timeOf = () => new Date(1_000 * ++count).toISOString()
    current = lines.map((line) => ({ stream: 'stdout', time: timeOf(), data: encodeText(line) }))
  }
  const read = async (options = {}): Promise<string> => {
    const chunks = await Array.fromAsync(logs.read('t', { stdout: true, ...options }))
    return chunks.flatMap((entries) => entries.map(({ data }) => decodeText(data))).join(' ')
  }
  return { logs, write, read }
}

t.test('the last five runs precede the log of the container', async (t) => {
  const { logs, write, read } = open(`${scratchDirectory(t)}/logs`)
  for (const run of '1234567') {
    write(`${run}a`, `${run}b`)
    await logs.save('t')
    await logs.save('t') // A power cut can make the worker save a run again.
  }
  write('now')
  t.equal(await read(), '3a 3b 4a 4b 5a 5b 6a 6b 7a 7b now')
  t.equal(await read({ tail: 2 }), '7b now')
  t.equal(await read({ tail: 0 }), '')
  t.equal(await read({ sinceMs: 13_000 }), '7a 7b now')
  await logs.keepOnly(['other'])
  t.equal(await read(), 'now')
})

t.test('a run keeps only the end of a long log', async (t) => {
  const { logs, write, read } = open(scratchDirectory(t))
  write(...Array.from({ length: 900 }, () => 'x'.repeat(1_000)), 'panic')
  await logs.save('t')
  write()
  const text = await read()
  t.ok(text.endsWith(' panic') && text.length < 66_000)
})

t.test('a damaged file or an unusable directory hides no current log', async (t) => {
  const directory = scratchDirectory(t)
  for (const name of ['t', 'file']) writeFileSync(`${directory}/${name}`, 'garbage')
  for (const { logs, write, read } of [open(directory), open(`${directory}/file/logs`)]) {
    write('now')
    t.equal(await read(), 'now')
    await t.resolves(logs.save('t'))
  }
})
