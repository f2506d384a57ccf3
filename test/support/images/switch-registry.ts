// Runs a real registry on the lab's switch, and reports which hosts have requested blobs from it.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import type { Host, Lab } from '../lab.ts'
import { waitFor } from '../wait.ts'
import { switchAddress } from '../web/pebble.ts'

const address = `${switchAddress}:5000`
/** The options with which an agent or an engine uses the registry. */
export const registryAccess = {
  flags: ['--insecure-registry', address],
  env: { NO_PROXY: switchAddress },
}
const pusher = join(import.meta.dirname, '../programs/push-layers.program.ts')
const timeoutMs = 120_000

export interface SwitchRegistry {
  /** Pushes an image whose layers are these gzip files, and returns its full name. */
  readonly push: (repository: string, tag: string, paths: readonly string[]) => Promise<string>
  /** Returns the number of blobs that the host has requested so far. */
  readonly blobRequests: (host: Host) => number
}

export async function startSwitchRegistry(lab: Lab): Promise<SwitchRegistry> {
  const config = join(lab.directory, 'registry.yml')
  const storage = { filesystem: { rootdirectory: join(lab.directory, 'registry') } }
  writeFileSync(config, JSON.stringify({ version: 0.1, storage, http: { addr: address } }))
  const daemon = lab.startOnSwitch('registry', ['docker-registry', 'serve', config])
  await waitFor({ what: 'the registry', timeoutMs }, () => daemon.log().includes('listening'))
  return {
    push: async (repository, tag, paths) => {
      const command = [process.execPath, pusher, address, repository, tag, ...paths]
      const { code, stderr } = await lab.runOnSwitch(command, timeoutMs)
      if (code !== 0) throw new Error(stderr)
      return `${address}/${repository}:${tag}`
    },
    blobRequests: ({ publicAddress }) =>
      daemon
        .log()
        .split('\n')
        .filter((line) => line.startsWith(`${publicAddress} `) && line.includes('/blobs/')).length,
  }
}
