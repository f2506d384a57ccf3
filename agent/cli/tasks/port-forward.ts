// Implements `agent port-forward`. Each local connection becomes an upgraded request to the route in
// agent/api/skep/dial.ts, or in host-access.ts for an address on a node's LAN. A task is looked up again whenever
// a connection to its container fails.

import { once } from 'node:events'
import type { Socket } from 'node:net'
import { type CodedError, hasCode, shortReasonOf } from '../../../core/base/error.ts'
import { codeOf } from '../../../core/base/system-faults.ts'
import { databasePorts } from '../../../core/spec/databases.ts'
import { createSemaphore } from '../../../net/base/semaphore.ts'
import { joinSockets } from '../../base/join-sockets.ts'
import { listenOnLoopback, portOf } from '../../base/sockets.ts'
import { type ApiClient, daemonPrefix } from '../api.ts'
import type { UpgradedConnection } from '../client/http-upgrade.ts'
import { type CommandContext, exitError, messageOf } from '../command.ts'
import { interruptible } from '../interruptible.ts'
import { withoutMessages, writeLine, writeWarning } from '../messages.ts'
import { findHost } from '../nodes/node-exec.ts'
import { findLiveContainer } from './find-container.ts'
import { nameResolver, taskName } from './task-list.ts'

/** This is half of the streams that a manager can open to one node. */
const connectionsMax = 512
/** Each connection through ssh:// is a login, and sshd drops logins while 10 others are in progress. */
const openingMax = 8

interface Target {
  /** The request that connects to the container's port. */
  readonly path: string
  /** The name in messages, such as "shop_db.1 on n2". */
  readonly name: string
  /** The name of the container's service, if it has one. */
  readonly service: string | undefined
}

export async function forwardPort(context: CommandContext): Promise<undefined> {
  const { api, args, io } = context
  const [name = '', ports = ''] = args
  const { localPort, host, port } = parsePorts(ports)
  const remote = host === undefined ? `${port}` : `${host}:${port}`
  const first = await (host === undefined
    ? findTarget(context, name, port)
    : findDevice(context, name, remote))
  const dial = createDialer(api, first, {
    find: async () => {
      if (host !== undefined) return first
      const found = await findTarget({ ...context, io: withoutMessages(io) }, name, port)
      if (found.service === first.service) return found
      throw exitError(
        `${name} now means another service: run the command again to forward to it`,
        1,
      )
    },
    onMove: (target) => announce(target),
  })
  const opening = createSemaphore(openingMax)
  const open = new Map<Socket, Promise<void>>()
  const forward = async (local: Socket): Promise<void> => {
    const closed = new AbortController()
    local.once('close', () => {
      open.delete(local)
      closed.abort()
    })
    try {
      const upgraded = await opening.run(() => dial(closed.signal), closed.signal)
      joinSockets({ socket: local }, upgraded)
      // ssh reports the end of the server's data only by exiting, so it accepts no further data.
      if (api.target.type === 'program') upgraded.socket.once('end', () => local.destroySoon())
    } catch (error) {
      if (!closed.signal.aborted) writeLine(io.stderr, messageOf(error))
      local.destroy()
    }
  }
  const server = await listenOnLoopback(localPort, (local) =>
    open.set(local, forward(local)),
  ).catch((error: unknown) => {
    throw exitError(explainListen(error, localPort, remote), 1)
  })
  server.maxConnections = connectionsMax
  server.on('drop', () => {
    writeLine(io.stderr, `a connection was refused, because ${connectionsMax} are already open`)
  })
  const announce = (target: Target): void =>
    writeLine(
      io.stdout,
      `Forwarding 127.0.0.1:${portOf(server)} to ${target.name}. Press Ctrl-C to stop.`,
    )
  await interruptible(io, async (signal) => {
    announce(first)
    const database = host === undefined ? databasePorts.get(port) : undefined
    if (database !== undefined)
      writeLine(
        io.stderr,
        `Every user of this computer can use the port, and ${database} may ask them for no password, because they appear to come from localhost. Stop forwarding when you have finished.`,
      )
    await once(signal, 'abort')
  })
  server.close()
  for (const local of open.keys()) local.destroy()
  // A lookup that outlived the command would leave a connection open, and the process would not exit.
  await Promise.all(open.values())
  return undefined
}

/** Parses `[LOCAL:][HOST:]PORT`. The local port 0 selects any free port. */
function parsePorts(text: string): {
  readonly localPort: number
  readonly host: string | undefined
  readonly port: number
} {
  const [, local, host, remote] =
    /^(?:(\d+):)?(?:([^:]*[^:\d][^:]*|\[.+\]):)?(\d+)$/.exec(text) ?? []
  const [localPort, port] = [Number(local ?? remote), Number(remote)]
  if (localPort <= 65_535 && port >= 1 && port <= 65_535) return { localPort, host, port }
  throw exitError(
    `invalid port ${JSON.stringify(text)}: use PORT or LOCAL:PORT with TCP ports up to 65535, such as 15432:5432, or LOCAL:HOST:PORT for the LAN of a node`,
    1,
  )
}

async function findDevice(
  { api, io }: CommandContext,
  node: string,
  address: string,
): Promise<Target> {
  const { name, path, isDown } = await findHost(
    api,
    node,
    `?address=${encodeURIComponent(address)}`,
  )
  // A node that is down only because it cannot run tasks still forwards connections.
  if (isDown)
    writeWarning(
      io,
      `${name} is down, so connections may fail until it returns. See "agent status".`,
    )
  return { name: `${address} through ${name}`, path, service: undefined }
}

/** Finds the container, and checks that this client may reach it and that the agents can. */
async function findTarget(context: CommandContext, given: string, port: number): Promise<Target> {
  const { api } = context
  const { id, task, service } = await findLiveContainer(
    context,
    given,
    'a port can only be forwarded to',
  )
  const names = nameResolver(api, { isResolving: true })
  const name =
    task === undefined
      ? given
      : `${await taskName(names, task)} on ${await names.node(task.NodeID ?? '')}`
  const target = {
    name,
    service: service ?? (task && (await names.service(task.ServiceID ?? ''))),
    path: `/skep/containers/${encodeURIComponent(id)}/dial?port=${port}`,
  }
  try {
    await api.post(target.path)
    return target
  } catch (error) {
    if (!hasCode(error, 'not-found', 'not-supported')) throw failureOf(target, error)
    throw exitError(
      'the agent of this manager is too old to forward ports: upgrade it with "agent upgrade"',
      1,
    )
  }
}

/** Returns a function that opens a connection. Connections that fail together share one lookup. */
function createDialer(
  api: ApiClient,
  first: Target,
  { find, onMove }: { readonly find: () => Promise<Target>; readonly onMove: (to: Target) => void },
): (signal: AbortSignal) => Promise<UpgradedConnection> {
  let current = first
  let finding: Promise<void> | undefined
  const refresh = async (): Promise<void> => {
    const found = await find()
    if (found.path !== current.path) onMove(found)
    current = found
  }
  const dial = async (signal: AbortSignal): Promise<UpgradedConnection> => {
    const tried = current
    try {
      return await api.upgrade(tried.path)
    } catch (error) {
      signal.throwIfAborted()
      finding ??= refresh().finally(() => {
        finding = undefined
      })
      await finding
      if (current.path === tried.path) throw failureOf(tried, error)
      return await dial(signal)
    }
  }
  return dial
}

function failureOf({ name }: Target, error: unknown): CodedError {
  return exitError(`cannot forward to ${name}: ${messageOf(error).replace(daemonPrefix, '')}`, 1)
}

function explainListen(error: unknown, localPort: number, remote: string): string {
  const reason = codeOf(error) === 'EADDRINUSE' ? 'the port is in use' : shortReasonOf(error)
  return `cannot listen on 127.0.0.1:${localPort}: ${reason}; choose another local port with LOCAL:${remote}, or any free port with 0:${remote}`
}
