// Tests the rotation of the log file that a background agent writes through an inherited
// descriptor.

import { closeSync, openSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { openLogFile } from '../../../agent/daemon/log-file.ts'
import { readTextIfAny } from '../../../net/linux/kernel-files.ts'
import { scratchDirectory } from '../../support/scratch.ts'
import { waitFor } from '../../support/wait.ts'

const line = 'a line of the log\n'

function open(t: Test, name: string, bytesMax = 100 * line.length) {
  const directory = scratchDirectory(t)
  const [path, target] = ['agent.log', name].map((each) => join(directory, each))
  writeFileSync(target, line.repeat(60))
  const fd = openSync(target, 'a')
  t.teardown(() => closeSync(fd))
  const read = (suffix = ''): string => readTextIfAny(`${target}${suffix}`)
  const until = (what: string, isMet: () => boolean) => waitFor({ what, timeoutMs: 20_000 }, isMet)
  return { file: openLogFile({ path, fd, bytesMax }), read, until }
}

t.test('a full log file is copied and emptied, and no line is lost', async (t) => {
  const { file, read, until } = open(t, 'agent.log')
  file.setBlocking(false)
  file.write(line.repeat(41))
  file.write('the last line\n')
  await until('the rotation', () => read() === 'the last line\n')
  t.equal(read('.1'), line.repeat(101))
})

t.test('a file other than agent.log is not rotated', async (t) => {
  const { file, read, until } = open(t, 'other.log')
  file.setBlocking(false)
  for (let count = 0; count < 940; count++) file.write(line)
  await until('all lines', () => read() === line.repeat(1_000))
  t.equal(read('.1'), '')
})

t.test('waiting lines are written when writes begin to block, as before an exit', async (t) => {
  const { file, read } = open(t, 'agent.log')
  file.setBlocking(false)
  file.write(line)
  file.write('waiting\n')
  t.notMatch(read(), 'waiting')
  file.setBlocking(true)
  t.match(read(), 'waiting')
})
