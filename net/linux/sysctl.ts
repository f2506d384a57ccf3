// Reads and writes kernel parameters in /proc/sys. Their names are those of sysctl(8), with slashes
// instead of dots. Network parameters apply to the thread's current network namespace.

import {
  closeSync,
  openSync,
  readdirSync,
  readFileSync,
  watch,
  writeFileSync,
} from './kernel-files.ts'

const root = '/proc/sys'

const watches = new Map<string, { isWritten: boolean; readonly close: () => void }>()

/** Returns a parameter's value, or undefined if this kernel does not have the parameter. */
export function readSysctl(name: string): string | undefined {
  return ifThere(() => readFileSync(`${root}/${name}`, 'utf8').trim())
}

/**
 * Sets a parameter. Returns false if it already had the value or does not exist. Throws the errors
 * of node:fs, such as EACCES.
 */
export function setSysctl(name: string, value: string): boolean {
  const before = readSysctl(name)
  if (before === undefined || before === value) return false
  watches.get(name)?.close()
  watches.delete(name)
  ifThere(() => writeFileSync(`${root}/${name}`, value))
  return true
}

/**
 * Reports whether another program has written the parameter, even with the value that it already had.
 * The watch starts at the first call, and ends when this process changes the parameter. It misses
 * programs that have their own mount of /proc.
 */
export function wasSysctlWritten(name: string): boolean {
  const known = watches.get(name)
  if (known !== undefined) return known.isWritten
  let fd: number | undefined
  try {
    // Without an open descriptor, the kernel may replace the inode that inotify watches.
    const held = openSync(`${root}/${name}`, 'r')
    fd = held
    const watcher = watch(`${root}/${name}`, { persistent: false }, () => {
      state.isWritten = true
    }).on('error', () => undefined)
    const close = (): void => {
      watcher.close()
      closeSync(held)
    }
    const state = { isWritten: false, close }
    watches.set(name, state)
  } catch {
    // The machine has reached its limit for inotify. The next call tries again.
    if (fd !== undefined) closeSync(fd)
  }
  return false
}

/** Lists a directory of kernel parameters, such as the network interfaces in "net/ipv6/conf". */
export function listSysctls(directory: string): readonly string[] {
  return ifThere(() => readdirSync(`${root}/${directory}`)) ?? []
}

function ifThere<T>(act: () => T): T | undefined {
  try {
    return act()
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === 'ENOENT') return undefined
    throw error
  }
}
