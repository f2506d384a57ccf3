// Tests the sysvinit script with a small shell program in place of the agent.

import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t from 'tap'
import { scriptText } from '../../../agent/daemon/init-script.ts'
import { type ProcessResult, run } from '../../../scripts/process.ts'
import { waitFor } from '../../support/wait.ts'

t.test('the script starts the program, restarts it after a crash, and stops it', async (t) => {
  const directory = mkdtempSync(join(tmpdir(), 'skep-init-'))
  const [script, program, state] = [
    join(directory, 'skep'),
    join(directory, 'an agent'),
    join(directory, 's'),
  ]
  const [pidPath, markPath] = [join(directory, 'pid'), join(directory, 'mark')]
  // The program prints its process ID. When it stops, it prints whether the stop marker exists.
  const lines = [
    '#!/bin/sh',
    `trap '[ -e ${markPath} ] && echo all; echo "end of $1"; exit 0' TERM`,
    'echo "$$ $MALLOC_ARENA_MAX $*"',
    'while :; do sleep 0.05; done',
  ]
  writeFileSync(program, lines.join('\n'), { mode: 0o755 })
  const logPath = join(state, 'agent.log')
  const command = [program, 'daemon', "it's one word"]
  const text = scriptText({ init: 'sysvinit', command, logPath, markPath })
  writeFileSync(script, text.replaceAll('/run/skep.pid', pidPath), { mode: 0o755 })
  const call = (verb: string, level = ''): Promise<ProcessResult> =>
    run('env', [`RUNLEVEL=${level}`, script, verb], { timeoutMs: 20_000 })
  t.teardown(async () => {
    await call('stop')
    rmSync(directory, { recursive: true })
  })
  const log = (): readonly string[] =>
    existsSync(logPath) ? readFileSync(logPath, 'utf8').trimEnd().split('\n') : []
  const started = (count: number): Promise<string> =>
    waitFor({ what: `start ${count}`, timeoutMs: 20_000, describe: () => log().join('\n') }, () => {
      const found = log().filter((line) => line.endsWith("1 daemon it's one word"))
      return found.length === count ? found.at(-1)?.split(' ')[0] : undefined
    })

  t.equal((await call('status')).code, 3)
  t.equal((await call('start')).code, 0)
  const first = await started(1)
  t.equal((await call('start')).code, 0, 'starting twice succeeds')
  t.equal((await call('status')).code, 0)
  process.kill(Number(first), 'SIGKILL')
  const second = await started(2)
  t.not(second, first, 'a new process starts after a crash')
  t.equal((await call('restart')).code, 0)
  await started(3)
  t.equal((await call('stop', '6')).code, 0)
  t.same(
    log()
      .filter((line) => !line.includes('one word'))
      .filter((line) => !/Killed/.test(line)),
    ['end of daemon', 'all', 'end of daemon'],
  )
  t.equal((await call('status')).code, 3)
  t.notOk(existsSync(markPath))
})
