// Runs Knot DNS, an authoritative name server from Debian, on port 53. Each zone names the server
// itself as its only name server. The zone locked.example accepts no updates.

import { randomBytes } from 'node:crypto'
import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { tail } from '../daemon.ts'
import { waitFor } from '../wait.ts'
import type { PebblePlace } from './pebble.ts'

export interface Knot {
  /** The base64 secret of all TSIG keys. The keys are named after their hashes, as in "sha256-key". */
  readonly secret: string
  /** Returns the values of a name's TXT records. */
  readonly texts: (name: string) => Promise<readonly string[]>
  /** Adds or removes a TXT record through Knot's control socket. */
  readonly change: (verb: 'set' | 'unset', name: string, value: string) => Promise<void>
  readonly stop: () => Promise<void>
}

export const knotHashes = ['sha1', 'sha224', 'sha256', 'sha384', 'sha512'] as const

/** `zones` maps the name of each zone to further lines of its zone file. */
export async function startKnot(
  place: PebblePlace,
  options: {
    readonly address: string
    readonly zones: Readonly<Record<string, readonly string[]>>
  },
): Promise<Knot> {
  const { address } = options
  const zones = { ...options.zones, 'locked.example': [] }
  const directory = join(place.directory, 'knot')
  mkdirSync(directory, { recursive: true })
  for (const [zone, lines] of Object.entries(zones)) {
    const common = ['$TTL 60', '@ SOA ns admin 1 60 60 600 60', '@ NS ns', `ns A ${address}`]
    writeFileSync(join(directory, `${zone}.zone`), `${[...common, ...lines].join('\n')}\n`)
  }
  const secret = randomBytes(32).toString('base64')
  const configPath = join(directory, 'knot.conf')
  const settings = [
    ...['server:', `  rundir: ${directory}`, `  listen: ${address}@53`],
    ...['  udp-workers: 1', '  tcp-workers: 1', '  background-workers: 1'],
    ...['database:', `  storage: ${directory}`, 'log:', '  - target: stderr', '    any: info'],
    'key:',
    ...knotHashes.map(
      (hash) => `  - id: ${hash}-key\n    algorithm: hmac-${hash}\n    secret: ${secret}`,
    ),
    ...['acl:', '  - id: update', '    action: update'],
    `    key: [${knotHashes.map((hash) => `${hash}-key`).join(', ')}]`,
    ...['template:', '  - id: default', `    storage: ${directory}`],
    ...['    zonefile-sync: -1', '    journal-content: none'],
    ...['zone:', '  - domain: locked.example'],
    ...Object.keys(options.zones).map((zone) => `  - domain: ${zone}\n    acl: update`),
  ]
  writeFileSync(configPath, `${settings.join('\n')}\n`)
  const daemon = place.startOnSwitch('knot', ['knotd', '--config', configPath])
  const stop = async (): Promise<void> => void (await daemon.kill())
  const control = async (...words: readonly string[]): Promise<string> => {
    const socket = join(directory, 'knot.sock')
    const { code, stdout, stderr } = await place.runOnSwitch([
      'knotc',
      '-s',
      socket,
      '--',
      ...words,
    ])
    if (code !== 0) throw new Error(stdout + stderr)
    return stdout
  }
  await waitFor({ what: 'zones of Knot', describe: () => tail(daemon.log()) }, async () => {
    for (const zone of Object.keys(zones)) await control('zone-read', zone)
    return true
  }).catch(async (error: unknown) => {
    await stop()
    throw error
  })
  const zoneOf = (name: string): string => name.split('.').slice(-2).join('.')
  // A zone can have only one open transaction.
  let changes: Promise<unknown> = Promise.resolve()
  return {
    secret,
    stop,
    texts: async (name) => {
      const lines = (await control('zone-read', zoneOf(name))).split('\n')
      const own = lines.filter((line) => line.includes(`] ${name}. `))
      return own.flatMap((line) => / TXT "(.*)"/.exec(line)?.[1] ?? [])
    },
    change: async (verb, name, value) => {
      const zone = zoneOf(name)
      changes = changes.then(async () => {
        await control('zone-begin', zone)
        const ttl = verb === 'set' ? ['60'] : []
        await control(`zone-${verb}`, zone, `${name}.`, ...ttl, 'TXT', `"${value}"`)
        await control('zone-commit', zone)
      })
      await changes
    },
  }
}
