// Runs a registry on the lab's switch that can limit its requests, and counts the requests that
// Docker Hub would count.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import type { Lab } from '../lab.ts'
import { waitFor } from '../wait.ts'
import { switchAddress } from '../web/pebble.ts'

export const limitedHost = `${switchAddress}:5000`
/** The options with which an agent or an engine uses the registry. */
export const limitedAccess = {
  flags: ['--insecure-registry', limitedHost],
  env: { NO_PROXY: switchAddress },
}
/** The command of a service that runs one of the registry's images. */
export const idleCommand = ['sh', '-c', "trap 'exit 0' TERM; sleep 1000 & wait"]
const program = join(import.meta.dirname, '../programs/limited-registry.program.ts')

export async function startLimitedRegistry(lab: Lab, repositories: readonly string[]) {
  const modePath = join(lab.directory, 'registry-mode')
  const setMode = (mode: 'open' | 'limited' | 'brief'): void => writeFileSync(modePath, mode)
  setMode('open')
  const command = [process.execPath, program, switchAddress, '5000', modePath, ...repositories]
  const daemon = lab.startOnSwitch('registry', command)
  await waitFor({ what: 'the registry', timeoutMs: 60_000 }, () => daemon.log().includes('ready'))
  return {
    setMode,
    stop: () => daemon.stop(),
    /** Returns the requests for manifests that have used this method so far. */
    manifestRequests: (method: 'GET' | 'HEAD'): readonly string[] =>
      daemon.log().match(new RegExp(`^${method} \\S+/manifests/\\S+`, 'gm')) ?? [],
  }
}
