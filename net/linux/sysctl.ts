// Kernel parameters (sysctl): files below /proc/sys, read and written by their names as sysctl(8) has them
// with slashes. Those of networks belong to the namespace that the thread is in.

import { readdirSync, readFileSync, writeFileSync } from 'node:fs'

const root = '/proc/sys'

/** The value as text; undefined where this kernel has no such parameter. */
export function readSysctl(name: string): string | undefined {
  return ifThere(() => readFileSync(`${root}/${name}`, 'utf8').trim())
}

/** Sets it; false where it was so, or the kernel has none. Throws the error of node:fs, as EACCES. */
export function setSysctl(name: string, value: string): boolean {
  const before = readSysctl(name)
  if (before === undefined || before === value) return false
  ifThere(() => writeFileSync(`${root}/${name}`, value))
  return true
}

/** The names in a folder of parameters, such as the links in "net/ipv6/conf". */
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
