// Lists the options of mount(8) that volumes and tmpfs mounts accept. An option either stands for a
// flag of mount(2), or is data that the file system interprets.

import { lookUp } from '../base/look-up.ts'
import type { Mount } from '../object/service.ts'

/** Each row has a mount(2) flag, the option that sets it, and the option that clears it. */
const flagOptions: readonly (readonly [number, string, string?])[] = [
  [1, 'ro', 'rw'],
  [2, 'nosuid', 'suid'],
  [4, 'nodev', 'dev'],
  [8, 'noexec', 'exec'],
  [16, 'sync', 'async'],
  [64, 'mand', 'nomand'],
  [128, 'dirsync'],
  [1 << 10, 'noatime', 'atime'],
  [1 << 11, 'nodiratime', 'diratime'],
  [1 << 12, 'bind'],
  [(1 << 12) | (1 << 14), 'rbind'],
  [1 << 21, 'relatime', 'norelatime'],
  [1 << 24, 'strictatime', 'nostrictatime'],
]
/** Propagation options have no effect, because these mounts are private to their container. */
const ignoredOptions = /^(defaults|r?(private|slave|shared|unbindable)|)$/

/** The options that every tmpfs has unless it sets their opposite. */
export const tmpfsDefaults: readonly string[] = ['rw', 'nosuid', 'nodev', 'noexec']

/** Returns the flags and the data for mount(2). A later option overrides an earlier one. */
export function splitMountOptions(options: readonly string[]): {
  readonly flags: number
  readonly data: readonly string[]
} {
  let flags = 0
  const data: string[] = []
  for (const option of options) {
    const [flag, setter] = flagOptions.find((row) => row.includes(option)) ?? []
    if (flag !== undefined) flags = option === setter ? flags | flag : flags & ~flag
    else if (!ignoredOptions.test(option)) data.push(option)
  }
  return { flags, data }
}

const amount = /^(0x[\da-f]+|\d*)[kmgtpe]?%?$/i
const id = /^\+?(0x[\da-f]+|\d+)$/i

/** The options of tmpfs(5) that Docker accepts, with the form of their value and an example. */
const tmpfsValues: Readonly<Record<string, readonly [form: RegExp, example: string]>> = {
  size: [amount, '64m'],
  mode: [/^\+?[0-7]+$/, '1777'],
  uid: [id, '1000'],
  gid: [id, '1000'],
  nr_inodes: [amount, '10k'],
  nr_blocks: [amount, '10k'],
  mpol: [/^(default|prefer|bind|interleave|local|weighted)/, 'local'],
}
/** The options that Docker rejects, and that depend on the kernel's version and configuration. */
const kernelOptions =
  /^(noswap|huge|inode(32|64)|(usr|grp)?quota\w*|casefold|strict_encoding|(no)?lazytime|(fs|def|root)?context|seclabel|smackfs\w+)$/

export type TmpfsOption = { readonly text: string } & (
  | { readonly type: 'flag' | 'value' | 'kernel' }
  | { readonly type: 'invalid'; readonly remedy: string }
)

/** Classifies the options of a tmpfs mount. Other mounts have none. */
export function tmpfsOptionsOf({ type, tmpfs }: Mount): readonly TmpfsOption[] {
  if (type !== 'tmpfs') return []
  const written = (tmpfs?.options ?? []).map((words) => words.join('=')).join()
  // A quoted SELinux context and a list of NUMA nodes may contain commas.
  return (written.match(/(?:"[^"]*"|,(?=\d)|[^,])+/g) ?? []).map(classify)
}

function classify(text: string): TmpfsOption {
  const isFlag = splitMountOptions([text]).data.length === 0 && !/^r?bind$/.test(text)
  if (isFlag) return { type: 'flag', text }
  const [name = ''] = text.split('=')
  if (kernelOptions.test(name)) return { type: 'kernel', text }
  const [form, example] = lookUp(tmpfsValues, name) ?? []
  const value = text.slice(name.length + 1)
  if (value !== '' && form?.test(value)) return { type: 'value', text }
  const remedy =
    form === undefined
      ? `use ${Object.keys(tmpfsValues).join(', ')} or a flag such as exec or noatime`
      : `write a value such as ${name}=${example}`
  return { type: 'invalid', text, remedy }
}
