// Runs a real image registry on a lab host, for tests that resolve digests, pull or push.

import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import type { Daemon } from '../daemon.ts'
import type { Host } from '../lab.ts'
import { waitFor } from '../wait.ts'

/** Starts a registry at 127.0.0.1:5000 of the host, where engines need no TLS. */
export async function startRegistry(host: Host): Promise<Daemon> {
  const directory = join(host.directory, 'registry')
  mkdirSync(directory, { recursive: true })
  const config = join(directory, 'registry.yml')
  const storage = { filesystem: { rootdirectory: join(directory, 'data') } }
  const http = { addr: '127.0.0.1:5000' }
  writeFileSync(config, JSON.stringify({ version: 0.1, storage, http }))
  const registry = host.start('registry', ['docker-registry', 'serve', config])
  await waitFor({ what: 'response from the registry', timeoutMs: 20_000 }, async () => {
    return (await host.run(['curl', '-s', 'http://127.0.0.1:5000/v2/'])).code === 0
  })
  return registry
}
