// Provides the current contents of the host's resolv.conf. The file is read again in the background,
// at most once a second.

import { parseResolvConf, type ResolvConf } from '../../net/dns/resolv-conf.ts'
import { inBackground, readTextOrEmpty } from '../base/async-files.ts'
import { readTextAtStartup } from '../base/startup-files.ts'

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
  let lookedAtMs = steadyMs()
  let text = readTextAtStartup(path)
  let found = parseResolvConf(text)
  const refresh = inBackground(async () => {
    const next = await readTextOrEmpty(path)
    if (next !== text) [text, found] = [next, parseResolvConf(next)]
  })
  return () => {
    if (steadyMs() - lookedAtMs >= lookMs) {
      lookedAtMs = steadyMs()
      void refresh()
    }
    return found
  }
}
