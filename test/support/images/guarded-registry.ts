// A registry with a password on a host's loopback, where engines take it without a certificate.

import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import type { Daemon } from '../daemon.ts'
import type { Host } from '../lab.ts'
import { waitFor } from '../wait.ts'

/** "honey" by bcrypt. */
const honey = '$2y$05$abcdefghijklmnopqrstuua72UqXIK32CtpAE.WxMIzK71a407mZm'

export interface Registry {
  readonly daemon: Daemon
  /** What its images' names begin with: "127.0.0.1:5000". */
  readonly name: string
  /** A folder for DOCKER_CONFIG of somebody who has logged in. */
  readonly login: string
  /** The same as an X-Registry-Auth header, with padding as the docker CLI sends it. */
  readonly auth: string
}

/** Starts it on port 5000 and waits until it answers. */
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
