// Tests the rotation of the log file that a background agent writes through an inherited
// descriptor.

import {
  closeSync,
  existsSync,
  mkdtempSync,
  openSync,
  readFileSync,
  rmSync,
  statSync,
  writeSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t from 'tap'
import { boundLogFile } from '../../../agent/daemon/log-file.ts'

const line = 'a line of the log\n'

t.test('the log files use at most twice the limit and keep the newest lines', async (t) => {
  const directory = mkdtempSync(join(tmpdir(), 'skep-log-'))
  t.teardown(() => rmSync(directory, { recursive: true }))
  const [path, other] = [join(directory, 'agent.log'), join(directory, 'other.log')]
  const bytesMax = 100 * line.length
  const write = (target: string, count: number): void => {
    const fd = openSync(target, 'a')
    const bound = boundLogFile({ path, fd, bytesMax })
    for (let number = 0; number < count; number++) {
      writeSync(fd, line)
      bound(line.length)
    }
    closeSync(fd)
  }
  write(path, 60)
  write(path, 60) // A restarted agent appends to the same file.
  t.equal(statSync(`${path}.1`).size, 101 * line.length)
  t.equal(readFileSync(path, 'utf8'), line.repeat(19))
  write(path, 1_000)
  t.ok(statSync(path).size + statSync(`${path}.1`).size <= 202 * line.length)
  write(other, 1_000)
  t.equal(statSync(other).size, 1_000 * line.length, 'a file other than agent.log is not rotated')
  t.notOk(existsSync(`${other}.1`))
})
