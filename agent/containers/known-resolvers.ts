// Remembers the host's DNS configuration, for the code that chooses subnets and answers the queries of
// containers, which cannot wait for a disk.

import { parseResolvConf, type ResolvConf } from '../../net/dns/resolv-conf.ts'
import { inBackground, readTextOrEmpty } from '../base/async-files.ts'
import type { Clock } from '../base/clock.ts'
import { readTextAtStartup } from '../base/startup-files.ts'

/** With systemd-resolved, the first file names only a local stub, and the second its servers. */
const paths = ['/etc/resolv.conf', '/run/systemd/resolve/resolv.conf'] as const
const lookMs = 2_000

const files = new Map<string, { readonly text: string; readonly conf: ResolvConf }>()

/** Returns the same object for as long as the text stays the same. */
function remember(path: string, text: string): ResolvConf {
  const known = files.get(path)
  const conf = known?.text === text ? known.conf : parseResolvConf(text)
  files.set(path, { text, conf })
  return conf
}

const refresh = inBackground(async () => {
  for (const path of paths) remember(path, await readTextOrEmpty(path))
})

/** Reads the files immediately. Call it while a node or the built-in runtime starts. */
export function loadResolversAtStartup(): void {
  for (const path of paths) remember(path, readTextAtStartup(path))
}

/** Returns the servers that were last read, and reads the files again for the next call. */
export function knownResolvers(): readonly string[] {
  void refresh()
  return paths.flatMap((path) => files.get(path)?.conf.resolvers ?? [])
}

/** Reads resolv.conf again every two seconds while containers need it. An unreadable file counts as empty. */
export function followResolvers(
  clock: Pick<Clock, 'after'>,
  onChange: () => void,
  path: string = paths[0],
) {
  loadResolversAtStartup()
  let current = remember(path, readTextAtStartup(path))
  let [isNeeded, isLooking] = [false, false]
  const look = async (): Promise<void> => {
    isLooking = isNeeded
    if (!isLooking) return
    const before = current
    current = remember(path, await readTextOrEmpty(path))
    clock.after(lookMs, () => void look())
    if (current !== before) onChange()
  }
  return {
    current: (): ResolvConf => current,
    setNeeded: (isNow: boolean): void => {
      isNeeded = isNow
      if (!isLooking) void look()
    },
  }
}
