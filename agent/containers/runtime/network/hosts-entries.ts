// Names on networks of this node alone: each container there finds the others in its /etc/hosts, by
// name, alias and short id. Overlays have the agent's DNS instead.
//
//   127.0.0.1  localhost ...         what it started with
//   # neighbors ...                  from here on the agent's
//   172.18.0.3  db database 4f0c1b2a99de

import { closeSync, ftruncateSync, openSync, writeSync } from 'node:fs'
import { join } from 'node:path'
import { hasCode } from '../../../../core/base/error.ts'
import { readTextAt } from '../../images/layer-directory.ts'
import type { ContainerState, ResolvedConfig } from '../container.ts'
import type { Networks } from './networks.ts'

const mark = '# neighbors, kept by the agent\n'
const shortIdLength = 12

/** What is asked of the containers: which there are, and when one of them has changed. */
interface ContainerList {
  readonly listen: (listener: () => void) => () => void
  readonly list: () => readonly {
    readonly config: ResolvedConfig
    readonly state: ContainerState
  }[]
  readonly directoryOf: (id: string) => string
}

/** Keeps the names right from now on. Returns what ends it. */
export function updateHostsEntries(
  containers: ContainerList,
  networks: Pick<Networks, 'locals'>,
): () => void {
  return containers.listen(() => {
    if (networks.locals().length === 0) return
    const running = containers.list().filter(({ state }) => state.status === 'running')
    const configs = running.map(({ config }) => config)
    for (const config of configs) {
      const path = join(containers.directoryOf(config.id), 'hosts')
      writeTail(path, hostsEntries(config, configs, networks))
    }
  })
}

/** Lines of /etc/hosts, after a mark, for a container among these that run; '' for none. */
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

/** How a container is found on these networks. */
function linesOf({ id, name, endpoints }: ResolvedConfig, networks: readonly string[]): string[] {
  return endpoints.flatMap(({ networkId, addresses, aliases = [] }) => {
    if (networkId === undefined || !networks.includes(networkId)) return []
    const names = [...new Set([name, ...aliases, id.slice(0, shortIdLength)])].join(' ')
    return addresses.map((address) => `${address}\t${names}\n`)
  })
}

/**
 * Changes what follows the mark, in the same file: the container has it mounted, and may write there
 * whatever it likes. One that has made it larger than any list of names looks after it alone.
 */
function writeTail(path: string, tail: string): void {
  const before = readList(path)
  if (before === undefined) return
  const cut = before.indexOf(mark)
  const text = `${cut < 0 ? before : before.slice(0, cut)}${tail}`
  if (text === before) return
  const fd = openSync(path, 'r+')
  try {
    ftruncateSync(fd, writeSync(fd, text, 0))
  } finally {
    closeSync(fd)
  }
}

function readList(path: string): string | undefined {
  try {
    return readTextAt(path)
  } catch (error) {
    if (hasCode(error, 'too-large')) return undefined
    throw error
  }
}
