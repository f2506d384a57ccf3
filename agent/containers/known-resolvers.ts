// Remembers the host's DNS servers for the code that chooses subnets, which cannot wait for a disk.

import { parseResolvConf } from '../../net/dns/resolv-conf.ts'
import { inBackground, readTextOrEmpty } from '../base/async-files.ts'
import { readTextAtStartup } from '../base/startup-files.ts'

/** With systemd-resolved, the first file names only a local stub, and the second its servers. */
const paths = ['/etc/resolv.conf', '/run/systemd/resolve/resolv.conf']

let texts: readonly string[] = []

const refresh = inBackground(async () => {
  texts = await Promise.all(paths.map(readTextOrEmpty))
})

/** Reads the files immediately. Call it while a node or the built-in runtime starts. */
export function loadResolversAtStartup(): void {
  texts = paths.map(readTextAtStartup)
}

/** Returns the servers that were last read, and reads the files again for the next call. */
export function knownResolvers(): readonly string[] {
  void refresh()
  return texts.flatMap((text) => parseResolvConf(text).resolvers)
}
