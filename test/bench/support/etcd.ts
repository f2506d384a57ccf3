// Runs three real etcd members on lab hosts, each with its own data directory, and provides a
// minimal gRPC client. gRPC is HTTP/2 with a five-byte prefix before each message, and a put
// consists of two byte strings. The only client overhead is therefore Node's HTTP/2, comparable to
// Node's sockets for Skep.

import { type ClientHttp2Session, connect } from 'node:http2'
import { connect as connectSocket } from 'node:net'
import { rootDirectory } from '../../../scripts/lab/root-directory.ts'
import { type Daemon, tail } from '../../support/daemon.ts'
import type { Host } from '../../support/lab.ts'
import { request } from '../../support/unix-http.ts'
import { waitFor } from '../../support/wait.ts'
import { rivalsRoot } from './rivals.ts'

export interface EtcdTiming {
  readonly heartbeatMs: number
  readonly electionMs: number
}

export interface EtcdNode {
  readonly name: string
  readonly socket: string
  readonly pid: number
  /** Resolves when the put is committed. Rejects with etcd's error, or if the member has exited. */
  readonly put: (key: string, value: Uint8Array) => Promise<void>
  /** Kills the member with SIGKILL. */
  readonly kill: () => Promise<void>
}

export interface EtcdCluster {
  readonly nodes: () => readonly EtcdNode[]
  readonly leader: () => Promise<EtcdNode>
  /** Restarts a killed member with its existing data directory. */
  readonly restart: (node: EtcdNode) => Promise<void>
  readonly close: () => Promise<void>
}

const timeoutMs = 20_000

/** Returns the root directory with the rival programs and etcd, for `openLab`. */
export async function etcdRoot(): Promise<string> {
  return rootDirectory({ release: 'forky', packages: ['etcd-server'], base: await rivalsRoot() })
}

/**
 * Starts a member on each host and waits for a leader. The same host may be listed more than once.
 */
export async function startEtcd(hosts: readonly Host[], timing: EtcdTiming): Promise<EtcdCluster> {
  const places = hosts.map((host, at) => ({
    host,
    name: `etcd-${at}`,
    peer: `http://${host.address}:${2380 + at}`,
  }))
  const initial = places.map(({ name, peer }) => `${name}=${peer}`).join()
  const start = async ({ host, name, peer }: (typeof places)[number]): Promise<EtcdNode> => {
    const socket = `${host.directory}/${name}.sock`
    const daemon = host.start(name, [
      ...['etcd', '--name', name, '--data-dir', `${host.directory}/${name}`],
      // etcd requires a host and port to advertise to clients, although nothing uses them here.
      ...['--listen-client-urls', `unix://${socket}`, '--advertise-client-urls', peer],
      ...['--listen-peer-urls', peer, '--initial-advertise-peer-urls', peer],
      ...['--initial-cluster', initial, '--log-level', 'error'],
      ...['--heartbeat-interval', `${timing.heartbeatMs}`],
      ...['--election-timeout', `${timing.electionMs}`],
      // etcd snapshots as often as Skep does. Its default of 100,000 entries would keep snapshots
      // out of the results.
      ...['--snapshot-count', '10000'],
    ])
    const describe = (): string => tail(daemon.log())
    const pid = await waitFor({ what: `process of ${name}`, timeoutMs, describe }, () => daemon.pid)
    return makeNode(daemon, { name, socket, pid })
  }
  const nodes = await Promise.all(places.map(start))
  const cluster: EtcdCluster = {
    nodes: () => nodes,
    leader: () =>
      waitFor({ what: 'leader of etcd', timeoutMs, everyMs: 20 }, async () => {
        for (const node of nodes) if (await says(node, 'is_leader')) return node
        return undefined
      }),
    restart: async (gone) => {
      const at = nodes.indexOf(gone)
      const place = places[at]
      if (place === undefined) throw new Error(`no etcd ${gone.name}`)
      nodes[at] = await start(place)
      await waitFor({ what: `etcd ${gone.name}`, timeoutMs }, () => says(nodes[at], 'has_leader'))
    },
    close: async () => {
      await Promise.all(nodes.map((node) => node.kill()))
    },
  }
  try {
    await cluster.leader()
    return cluster
  } catch (error) {
    await cluster.close()
    throw error
  }
}

function makeNode(daemon: Daemon, node: Omit<EtcdNode, 'put' | 'kill'>): EtcdNode {
  let session: ClientHttp2Session | undefined
  const sessionNow = (): ClientHttp2Session => {
    if (session === undefined || session.closed || session.destroyed) {
      session = connect('http://etcd', { createConnection: () => connectSocket(node.socket) })
      session.on('error', () => session?.destroy())
    }
    return session
  }
  return {
    ...node,
    put: (key, value) => call(sessionNow(), '/etcdserverpb.KV/Put', formatPut(key, value)),
    kill: async () => {
      session?.destroy()
      await daemon.kill()
    },
  }
}

/** Makes one unary gRPC call, and checks only the status of the reply. */
function call(session: ClientHttp2Session, path: string, body: Uint8Array): Promise<void> {
  return new Promise((resolve, reject) => {
    const stream = session.request({
      ':method': 'POST',
      ':path': path,
      'content-type': 'application/grpc',
      te: 'trailers',
    })
    let status: unknown
    let message: unknown
    const read = (headers: Readonly<Record<string, unknown>>): void => {
      status = headers['grpc-status'] ?? status
      message = headers['grpc-message'] ?? message
    }
    stream.on('response', read)
    stream.on('trailers', read)
    stream.on('error', reject)
    stream.on('close', () => {
      if (status === '0') resolve()
      else reject(new Error(`${path}: status ${String(status)} ${String(message ?? '')}`))
    })
    stream.resume()
    stream.end(body)
  })
}

/** Encodes PutRequest { bytes key = 1; bytes value = 2 } with gRPC's five-byte prefix. */
function formatPut(key: string, value: Uint8Array): Uint8Array {
  const fields = [
    { tag: 0x0a, bytes: new TextEncoder().encode(key) },
    { tag: 0x12, bytes: value },
  ]
  const parts = fields.flatMap(({ tag, bytes }) => [
    Uint8Array.of(tag, ...formatVarint(bytes.length)),
    bytes,
  ])
  const message = Buffer.concat(parts)
  const head = Buffer.alloc(5)
  head.writeUInt32BE(message.length, 1)
  return Buffer.concat([head, message])
}

function formatVarint(value: number): number[] {
  return value < 128 ? [value] : [(value % 128) + 128, ...formatVarint(Math.floor(value / 128))]
}

/**
 * Reads a flag from the member's metrics, which need no gRPC. Returns false if the member does not
 * respond.
 */
async function says(
  node: EtcdNode | undefined,
  what: 'is_leader' | 'has_leader',
): Promise<boolean> {
  if (node === undefined) return false
  const ask = { socket: node.socket, path: '/metrics', timeoutMs: 1_000 }
  const answer = await request(ask).catch(() => undefined)
  return answer?.body.includes(`\netcd_server_${what} 1\n`) === true
}
