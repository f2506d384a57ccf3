// Three real etcds on hosts of a lab, each with a disk folder of its own, and a client that speaks their
// own protocol: gRPC is HTTP/2 with five bytes before each message, and a put is two byte strings.
// So nothing is between them and the figures but Node's HTTP/2, as ours have Node's sockets.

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
  /** Resolves when its put is committed. Rejects with what etcd says, or when it is gone. */
  readonly put: (key: string, value: Uint8Array) => Promise<void>
  /** SIGKILL. */
  readonly kill: () => Promise<void>
}

export interface EtcdCluster {
  readonly nodes: () => readonly EtcdNode[]
  readonly leader: () => Promise<EtcdNode>
  /** Starts one that was killed, on its own folder. */
  readonly restart: (node: EtcdNode) => Promise<void>
  readonly close: () => Promise<void>
}

const timeoutMs = 20_000

/** For `openLab`: the rivals' root folder with etcd. */
export async function etcdRoot(): Promise<string> {
  return rootDirectory({ release: 'forky', packages: ['etcd-server'], base: await rivalsRoot() })
}

/** Starts one on each of the hosts, which may be the same, and waits until they have a leader. */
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
      // It wants a host and a port to advertise, which nobody reads.
      ...['--listen-client-urls', `unix://${socket}`, '--advertise-client-urls', peer],
      ...['--listen-peer-urls', peer, '--initial-advertise-peer-urls', peer],
      ...['--initial-cluster', initial, '--log-level', 'error'],
      ...['--heartbeat-interval', `${timing.heartbeatMs}`],
      ...['--election-timeout', `${timing.electionMs}`],
      // As often as ours: 100,000 would leave its snapshots out of the figures.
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

/** One unary call. The reply's body is of no interest: its status is. */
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

/** PutRequest { bytes key = 1; bytes value = 2 } behind gRPC's five bytes. */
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

/** By its metrics, which need no gRPC. False while it does not answer. */
async function says(
  node: EtcdNode | undefined,
  what: 'is_leader' | 'has_leader',
): Promise<boolean> {
  if (node === undefined) return false
  const ask = { socket: node.socket, path: '/metrics', timeoutMs: 1_000 }
  const answer = await request(ask).catch(() => undefined)
  return answer?.body.includes(`\netcd_server_${what} 1\n`) === true
}
