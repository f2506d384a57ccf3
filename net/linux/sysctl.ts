// Reads and writes kernel parameters in /proc/sys. Their names are those of sysctl(8), with slashes
// instead of dots. Network parameters apply to the thread's current network namespace.

import { readdirSync, readFileSync, writeFileSync } from './kernel-files.ts'

const root = '/proc/sys'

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
  ifThere(() => writeFileSync(`${root}/${name}`, value))
  return true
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
