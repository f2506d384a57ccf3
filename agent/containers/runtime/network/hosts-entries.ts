// Provides name resolution on node-local networks. Each container's /etc/hosts lists the other
// containers by name, alias and short ID. Overlay networks use the agent's DNS server instead.
//
//   127.0.0.1  localhost ...         the entries written at startup
//   # neighbors ...                  the agent maintains everything below this marker
//   172.18.0.3  db database 4f0c1b2a99de

import { open } from 'node:fs/promises'
import { join } from 'node:path'
import { hasCode, reasonOf } from '../../../../core/base/error.ts'
import type { Log } from '../../../../core/base/log-record.ts'
import { readConfined } from '../../../base/confined-path.ts'
import { isAbsent } from '../../../storage/disk.ts'
import type { ContainerState, ResolvedConfig } from '../container.ts'
import type { Networks } from './networks.ts'

const mark = '# neighbors, kept by the agent\n'
const shortIdLength = 12

/** The part of `Containers` that this file uses. */
interface ContainerList {
  readonly listen: (listener: () => void) => () => void
  readonly list: () => readonly {
    readonly config: ResolvedConfig
    readonly state: ContainerState
  }[]
  readonly directoryOf: (id: string) => string
}

/**
 * Updates the hosts files whenever a container changes. Returns a function that waits until the
 * changes so far are in the files.
 */
export function updateHostsEntries(
  containers: ContainerList,
  networks: Pick<Networks, 'locals'>,
  log: Log,
): () => Promise<void> {
  let isQueued = false
  let updated = Promise.resolve()
  const update = async (): Promise<void> => {
    isQueued = false
    const running = containers.list().filter(({ state }) => state.status === 'running')
    const configs = running.map(({ config }) => config)
    for (const config of configs) {
      const tail = hostsEntries(config, configs, networks)
      await writeTail(containers.directoryOf(config.id), tail).catch((error: unknown) => {
        if (isAbsent(error) || hasCode(error, 'too-large')) return
        log('warn', 'container.hosts-not-updated', { container: config.id, error: reasonOf(error) })
      })
    }
  }
  containers.listen(() => {
    if (isQueued || networks.locals().length === 0) return
    isQueued = true
    updated = updated.then(update)
  })
  return () => updated
}

/**
 * Returns the /etc/hosts lines for the other running containers on a container's networks, preceded
 * by a marker comment. Returns '' if there are no such containers.
 */
export function hostsEntries(
  own: ResolvedConfig,
  running: readonly ResolvedConfig[],
  networks: Pick<Networks, 'locals'>,
): string {
  const shared = networks
    .locals()
    .map(({ id }) => id)
    .filter((id) => own.endpoints.some(({ networkId }) => networkId === id))
  if (shared.length === 0) return ''
  const others = running.filter(({ id }) => id !== own.id)
  const lines = others.flatMap((other) => linesOf(other, shared))
  return lines.length === 0 ? '' : `${mark}${lines.join('')}`
}

/** Returns a container's /etc/hosts lines for the given networks. */
function linesOf({ id, name, endpoints }: ResolvedConfig, networks: readonly string[]): string[] {
  return endpoints.flatMap(({ networkId, addresses, aliases = [] }) => {
    if (networkId === undefined || !networks.includes(networkId)) return []
    const names = [...new Set([name, ...aliases, id.slice(0, shortIdLength)])].join(' ')
    return addresses.map((address) => `${address}\t${names}\n`)
  })
}

/**
 * Replaces the text after the marker comment in a container's /etc/hosts. The file is modified in
 * place, because it is bind-mounted in the container. A file that exceeds the size limit is left
 * unchanged. The limit is needed because the container can write to the file and make it
 * arbitrarily large.
 */
async function writeTail(directory: string, tail: string): Promise<void> {
  const before = new TextDecoder().decode(await readConfined(directory, 'hosts'))
  const cut = before.indexOf(mark)
  const text = `${cut < 0 ? before : before.slice(0, cut)}${tail}`
  if (text === before) return
  const file = await open(join(directory, 'hosts'), 'r+')
  try {
    await file.truncate((await file.write(text, 0)).bytesWritten)
  } finally {
    await file.close()
  }
}
