// Runs a password-protected registry on a host's loopback address, where engines do not require
// TLS.

import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import type { Daemon } from '../daemon.ts'
import type { Host } from '../lab.ts'
import { waitFor } from '../wait.ts'

/** The bcrypt hash of the password "honey". */
export const honey = '$2y$05$abcdefghijklmnopqrstuua72UqXIK32CtpAE.WxMIzK71a407mZm'

export interface Registry {
  readonly daemon: Daemon
  /** The prefix of the registry's image names: "127.0.0.1:5000". */
  readonly name: string
  /** A DOCKER_CONFIG directory that contains the credentials. */
  readonly login: string
  /** The credentials as an X-Registry-Auth header, padded as the docker CLI pads it. */
  readonly auth: string
}

/** Starts the registry on port 5000 and waits until it responds. */
export async function startGuardedRegistry(host: Host): Promise<Registry> {
  const directory = join(host.directory, 'registry')
  const name = '127.0.0.1:5000'
  mkdirSync(directory)
  writeFileSync(join(directory, 'passwords'), `bee:${honey}\n`)
  writeFileSync(
    join(directory, 'registry.yml'),
    JSON.stringify({
      version: 0.1,
      storage: { filesystem: { rootdirectory: join(directory, 'data') } },
      http: { addr: name },
      auth: { htpasswd: { realm: 'bees', path: join(directory, 'passwords') } },
    }),
  )
  const daemon = host.start('registry', [
    ...['docker-registry', 'serve', join(directory, 'registry.yml')],
  ])
  await waitFor({ what: 'registry', timeoutMs: 10_000 }, async () => {
    return (await host.run(['curl', '-s', `http://${name}/v2/`])).code === 0
  })
  const login = join(directory, 'config')
  mkdirSync(login)
  const auths = { [name]: { auth: Buffer.from('bee:honey').toString('base64') } }
  writeFileSync(join(login, 'config.json'), JSON.stringify({ auths }))
  const header = Buffer.from(JSON.stringify({ username: 'bee', password: 'honey' }))
  const auth = header.toString('base64').replaceAll('+', '-').replaceAll('/', '_')
  return { daemon, name, login, auth }
}
