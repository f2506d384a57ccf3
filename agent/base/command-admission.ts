// Refuses a command for which a small machine has no memory beside the commands that already run.
// The check must precede the loading of the commands. A machine that stalls during that step never
// reaches the timers of `watchExhaustion`. A single command always runs, because it may be the remedy.

import { freemem } from 'node:os'
import { readdirSync, readlinkSync, readTextIfAny } from '../../net/linux/kernel-files.ts'
import { readAnonymousBytes, readStatFields } from '../../net/linux/process-facts.ts'
import { exhaustedBytes } from './small-machine.ts'

/** The memory of a command that waits, with its page tables. It has 8 MB before it is loaded. */
const commandBytes = 20e6

/** Returns the reason why this process must not run the command, or undefined if it may. */
export function findRefusal(
  args: readonly string[],
  availableBytes: number = freemem(),
): string | undefined {
  const earlier = isUserCommand(args) ? listEarlierCommands() : []
  if (earlier.length === 0) return undefined
  const neededBytes = [...earlier, process.pid].reduce(
    (sum, pid) => sum + Math.max(0, commandBytes - readAnonymousBytes(pid)),
    exhaustedBytes,
  )
  if (availableBytes >= neededBytes) return undefined
  return `This machine has only ${Math.floor(availableBytes / 1e6)} MB of available memory, and a further command needs ${Math.ceil(neededBytes / 1e6)} MB, so it was not run. End the other "agent" commands (PID ${earlier.join(', ')}) or wait for them. Instead of a pipe between two commands, use a file.`
}

/** The agent's own programs begin with two underscores, and installers rely on `--version`. */
function isUserCommand([word = '']: readonly string[]): boolean {
  return word !== 'daemon' && word !== '--version' && !word.startsWith('__')
}

/** Among commands that start together, exactly one finds no earlier command. */
function listEarlierCommands(): readonly number[] {
  const executable = executableOf(process.pid)
  if (executable === undefined) return []
  const startOf = (pid: number): number => Number(readStatFields(pid)[19])
  return readdirSync('/proc')
    .map(Number)
    .filter((pid) => pid > 0 && executableOf(pid) === executable)
    .filter((pid) => (startOf(pid) - startOf(process.pid) || pid - process.pid) < 0)
    .filter((pid) => isUserCommand(readTextIfAny(`/proc/${pid}/cmdline`).split('\0').slice(1)))
}

/** Returns undefined for a kernel thread, a process that has ended, and another user's process. */
function executableOf(pid: number): string | undefined {
  try {
    return readlinkSync(`/proc/${pid}/exe`)
  } catch {
    return undefined
  }
}
