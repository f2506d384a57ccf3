// Passes the daemon's lock and the unlock key from one executable to the next across execve. An
// environment variable names the descriptors. The two executables may be of different releases, so
// fields may be added to the variable, but never changed.

import { closeSync } from 'node:fs'
import { defined } from '../../../core/base/defined.ts'
import { reasonOf } from '../../../core/base/error.ts'
import type { Log } from '../../../core/base/log-record.ts'
import { closeOnExec, reapInheritedChildren } from '../../../net/linux/execute.ts'
import { readFileSync } from '../../../net/linux/kernel-files.ts'
import { openPipe } from '../../../net/linux/spawn.ts'
import { checkedSize, libc } from '../../../net/native/ffi.ts'
import { count, list, optional, struct, text } from '../../../net/wire/check.ts'

const variable = 'SKEP_HANDOVER'

/** Descriptors and environment variables that the next executable receives. */
interface Inheritance {
  readonly descriptors: readonly number[]
  readonly environment: Readonly<Record<string, string>>
}

export interface Handover {
  /** The descriptors of the state directory's lock file. Closing any of them releases the lock. */
  readonly lockFds: readonly number[]
  /** The CPU time that the earlier executables used, which the kernel continues to count. */
  readonly cpuMs: number
  readonly unlockKey?: Uint8Array
  /** Present if the next executable is on trial. */
  readonly trial?: TrialHandover
}

export interface TrialHandover {
  /** The path of the executable to which a failed trial returns. */
  readonly installedPath: string
  /** The guardian (guardian.ts) waits until this descriptor is closed. */
  readonly guardianFd?: number
}

interface Variable extends Omit<Handover, 'unlockKey'> {
  readonly pid: number
  /** A pipe that holds the unlock key. Other processes could read the environment itself. */
  readonly keyFd?: number
}

const readVariable = struct<Variable>(variable, {
  pid: count(),
  lockFds: list(count(), 16),
  cpuMs: count(),
  keyFd: optional(count()),
  trial: optional(
    struct<TrialHandover>('trial', { installedPath: text(4_096), guardianFd: optional(count()) }),
  ),
})

/** Prepares the handover for execve. */
export function packHandover({ unlockKey, ...fields }: Handover): Inheritance {
  const keyFd = unlockKey === undefined ? undefined : pipeWith(unlockKey)
  const value: Variable = { ...fields, pid: process.pid, ...defined({ keyFd }) }
  return { descriptors: descriptorsIn(value), environment: { [variable]: JSON.stringify(value) } }
}

/**
 * Returns what the previous executable of this process handed over, or undefined if the process is
 * new. Call this before starting any child process.
 */
export function takeHandover(log: Log): Handover | undefined {
  const json = process.env[variable]
  if (json === undefined) return undefined
  delete process.env[variable]
  try {
    const value = readVariable(JSON.parse(json))
    const { pid, keyFd, ...fields } = value
    // An executable that does not know the variable passes it on to its children.
    if (pid !== process.pid) return undefined
    for (const fd of descriptorsIn(value)) closeOnExec(fd)
    reapInheritedChildren()
    if (keyFd === undefined) return fields
    const unlockKey = new Uint8Array(readFileSync(keyFd))
    closeSync(keyFd)
    return { ...fields, unlockKey }
  } catch (error) {
    log('warn', 'agent.handover-failed', { error: reasonOf(error) })
    return undefined
  }
}

function descriptorsIn({ lockFds, keyFd, trial }: Variable): readonly number[] {
  return [...lockFds, keyFd, trial?.guardianFd].filter((fd) => fd !== undefined)
}

function pipeWith(bytes: Uint8Array): number {
  const { read, write } = openPipe()
  checkedSize('write of the unlock key', libc().write(write, bytes, BigInt(bytes.length)))
  closeSync(write)
  return read
}
