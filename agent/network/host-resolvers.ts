// Provides the current contents of the host's resolv.conf. The file is checked for changes at most
// once a second.

import { readFileSync, statSync } from 'node:fs'
import { noResolvConf, parseResolvConf, type ResolvConf } from '../../net/dns/resolv-conf.ts'

const lookMs = 1_000

export interface HostResolversOptions {
  /** The path of the file (default: /etc/resolv.conf). */
  readonly path?: string
  readonly steadyMs: () => number
}

/**
 * Returns a function that returns the parsed file, or an empty configuration while the file is
 * unreadable.
 */
export function hostResolvConf(options: HostResolversOptions): () => ResolvConf {
  const { path = '/etc/resolv.conf', steadyMs } = options
  let lookedAtMs = Number.NEGATIVE_INFINITY
  let changedAtMs: number | undefined
  let found = noResolvConf
  return () => {
    if (steadyMs() - lookedAtMs < lookMs) return found
    lookedAtMs = steadyMs()
    try {
      const { mtimeMs } = statSync(path)
      if (mtimeMs === changedAtMs) return found
      found = parseResolvConf(readFileSync(path, 'utf8'))
      changedAtMs = mtimeMs
    } catch {
      found = noResolvConf
      changedAtMs = undefined
    }
    return found
  }
}
