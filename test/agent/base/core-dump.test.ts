// Tests that a crash does not write the agent's memory, which contains keys, to disk.

import { spawnSync } from 'node:child_process'
import { mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { unitText } from '../../../agent/daemon/service-unit.ts'

const forbid = `const { forbidCoreDumps } = await import("${join(import.meta.dirname, '../../../agent/base/core-dump.ts')}")
  forbidCoreDumps()`

/** Runs a command in a shell with the given core size limit, and returns stdout and stderr. */
function runLimited(t: Test, limit: string, words: readonly string[]): string {
  // If core_pattern is a plain file name, dumps are written to the working directory.
  const cwd = mkdtempSync(join(tmpdir(), 'skep-core-'))
  t.teardown(() => rmSync(cwd, { recursive: true, force: true }))
  const line = `ulimit -c ${limit}; ${words.map((word) => `'${word}'`).join(' ')}; true`
  const { stdout, stderr } = spawnSync('bash', ['-c', line], { cwd, encoding: 'utf8' })
  return `${stdout}${stderr}`
}

function node(script: string): readonly string[] {
  const flags = ['--disable-warning=ExperimentalWarning', '--input-type=module']
  return [process.execPath, ...flags, '-e', script]
}

t.test('a process with keys leaves no core dump, whatever the limit', async (t) => {
  // Check PR_GET_DUMPABLE too, because on some machines core_pattern or the hard limit prevents all
  // dumps.
  const ask = `const { libc } = await import("${join(import.meta.dirname, '../../../net/native/ffi.ts')}")
    console.log("dumpable", libc().prctl(3, 0n, 0n, 0n, 0n))`
  t.match(runLimited(t, 'unlimited', node(ask)), 'dumpable 1', 'an ordinary process is dumpable')
  t.match(runLimited(t, 'unlimited', node(`${forbid}; ${ask}`)), 'dumpable 0')
  const said = runLimited(t, 'unlimited', node(`${forbid}; process.abort()`))
  t.match(said, 'Aborted')
  t.notMatch(said, 'core dumped')
})

/** Whether this process has CAP_SYS_RESOURCE. */
const canRaise = (Number(capabilities() >> 24n) & 1) === 1

function capabilities(): bigint {
  const [, digits = '0'] =
    /^CapEff:\s+(\w+)$/m.exec(readFileSync('/proc/self/status', 'utf8')) ?? []
  return BigInt(`0x${digits}`)
}

t.test(
  'the unit disables core dumps, but child processes of the agent get the usual limit',
  async (t) => {
    t.match(unitText(['/usr/bin/agent', 'daemon']), /^LimitCORE=0$/m)
    const show = `import { execFileSync } from "node:child_process"
    console.log(execFileSync("cat", ["/proc/self/limits"], { encoding: "utf8" }))`
    const limit = canRaise ? 'unlimited' : '0'
    const line = new RegExp(`^Max core file size +${limit} +${limit} `, 'm')
    t.match(runLimited(t, '0', node(`${forbid}; ${show}`)), line)
  },
)
