// Runs dist/agent-arm64 on this machine under qemu's user-mode emulation. The check runs `version`,
// and then `daemon`, `init` and `node ls` as root on a lab host with a real engine. Emulation is
// ten times slower than native execution, so the timeouts are generous and nothing is benchmarked.

import { join } from 'node:path'
import { Agent } from '../../test/support/agent.ts'
import { startEngine } from '../../test/support/engine.ts'
import { openLab } from '../../test/support/lab.ts'
import { type ProcessResult, run } from '../process.ts'
import { emulatorOf } from './build.ts'

const timeoutMs = 120_000
const verbs = ['daemon', 'init', 'node'] as const

/** The output of the check. `absent` lists the commands that this build does not have. */
export interface Arm64Check {
  readonly version: string
  readonly absent: readonly string[]
  readonly nodes: string | undefined
}

/**
 * Runs the check. Throws if there is no emulator, or with the output of the first step that fails.
 */
export async function checkArm64(): Promise<Arm64Check> {
  const emulator = await emulatorOf('arm64')
  if (emulator === undefined) {
    throw new Error('check-arm64: qemu-aarch64-static is missing; install qemu-user-static')
  }
  const command = [...emulator, join(import.meta.dirname, '../../dist/agent-arm64')]
  const version = must('version', await runWords([...command, 'version'])).trim()
  const absent: string[] = []
  for (const verb of verbs) {
    const ended = await runWords([...command, verb, '--help'])
    if (ended.code !== 0) absent.push(verb)
  }
  if (absent.includes('daemon')) return { version, absent, nodes: undefined }
  return { version, absent, nodes: await runDaemon(command, absent) }
}

async function runDaemon(
  command: readonly string[],
  absent: readonly string[],
): Promise<string | undefined> {
  const lab = await openLab({ hosts: 1 })
  try {
    const engine = await startEngine(lab.host(0))
    const agent = new Agent(lab.host(0), { engine, command, startTimeoutMs: timeoutMs })
    await agent.start()
    if (!absent.includes('init')) must('init', await agent.cli('init'))
    return absent.includes('node') ? undefined : must('node ls', await agent.cli('node', 'ls'))
  } finally {
    lab.close()
  }
}

function runWords(words: readonly string[]): Promise<ProcessResult> {
  const [program = '', ...args] = words
  return run(program, args, { timeoutMs })
}

function must(what: string, ended: ProcessResult): string {
  if (ended.code === 0) return ended.stdout
  const how = ended.timedOut ? 'timed out' : `exited with ${ended.code ?? ended.signal}`
  throw new Error(`check-arm64: ${what} ${how}:\n${ended.stdout}${ended.stderr}`)
}

if (import.meta.main) console.log(await checkArm64())
