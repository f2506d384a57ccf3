// Serves POST /skep/containers/{id}/dial?port=N, the route of `agent port-forward`.
//
//   client ==Upgrade==> manager ==Upgrade==> the task's node --TCP--> the container's own address
//
// The node connects from inside the container's network namespace, so a program that listens only on
// localhost is reachable. The route accepts no host. Without an upgrade, the request only checks that
// the container runs on a node that has this route.

import { closeSync } from 'node:fs'
import type { IncomingMessage } from 'node:http'
import type { Duplex } from 'node:stream'
import { formatIp } from '../../../core/base/address.ts'
import { CodedError } from '../../../core/base/error.ts'
import { record, text } from '../../../core/base/loose-json.ts'
import { sanitizeText } from '../../../core/base/text.ts'
import { closeNamespace, openNamespace } from '../../../net/linux/namespace.ts'
import { listeningSockets } from '../../../net/linux/netlink/listening-sockets.ts'
import { dialInNamespace } from '../../../net/linux/sockets/namespace-dial.ts'
import { hasErrno } from '../../../net/native/ffi.ts'
import { systemClock } from '../../base/clock.ts'
import { openProcess } from '../../containers/runtime/processes.ts'
import type { ApiContext, ClusterRequestContext, UpgradeRequest } from '../cluster-context.ts'
import { param, sendNothing } from '../http/request-context.ts'
import { pathOf } from '../http/version.ts'
import { type EngineProxy, engineErrorOf } from '../proxy/engine.ts'
import { acceptUpgrade, passUpgrade, upgradedHeaders } from '../proxy/pass-through.ts'

/** The maximum number of a container's open ports that an error lists. */
const portsShownMax = 10

/** Handles a request without an upgrade. The status is 404 or 501 only on an agent without this route. */
export async function checkDial(call: ClusterRequestContext): Promise<void> {
  const [id, port] = [param(call), readPort(call.request)]
  const owner = await ownerOf(call.api, id)
  if (owner === call.api.engine) closeNamespace((await openContainer(owner, id)).namespace)
  else {
    const path = `/skep/containers/${encodeURIComponent(id)}/dial?port=${port}`
    const answer = await owner.json(call, { method: 'POST', path })
    // An older agent passes the unknown route on to its engine.
    if (answer.status === 404 || answer.status === 501) {
      throw new CodedError(
        'conflict',
        'the agent of that node is too old to forward ports: upgrade it with "agent upgrade"',
      )
    }
    if (answer.status !== 204) throw engineErrorOf(answer)
  }
  sendNothing(call, 204)
}

/** Joins the client to the container's port. Throws only before anything was written to the client. */
export async function dialContainer(
  api: ApiContext,
  { id, request, client }: UpgradeRequest,
): Promise<void> {
  const port = readPort(request)
  const owner = await ownerOf(api, id)
  if (owner !== api.engine) return passUpgrade(owner, request, client)
  const container = await openContainer(owner, id)
  const socket = await connect(container, port).finally(() => closeNamespace(container.namespace))
  await acceptUpgrade({ request, client, headers: upgradedHeaders }, { socket })
}

function readPort({ url = '' }: IncomingMessage): number {
  const given = new URLSearchParams(url.slice(pathOf(url).length)).get('port') ?? ''
  if (/^[1-9]\d*$/.test(given) && Number(given) <= 65_535) return Number(given)
  throw new CodedError('bad-request', `invalid port "${sanitizeText(given, 20)}": use 1 to 65535`)
}

function ownerOf({ remote }: ApiContext, id: string): Promise<EngineProxy> {
  return remote.engineFor(`/containers/${encodeURIComponent(id)}/json`)
}

interface OpenedContainer {
  readonly pid: number
  /** The descriptor of the network namespace, which the caller must close. */
  readonly namespace: number
}

/** Throws `conflict` unless the container is running, even if another process now has its pid. */
async function openContainer(engine: EngineProxy, id: string): Promise<OpenedContainer> {
  const answer = await engine.json({}, { path: `/containers/${encodeURIComponent(id)}/json` })
  if (answer.status !== 200 && answer.status !== 404) throw engineErrorOf(answer)
  const { Id, State } = record(answer.json)
  const { Pid: pid, Running } = record(State)
  const stopped = new CodedError('conflict', `container ${sanitizeText(id, 80)} is not running`)
  if (Running !== true || typeof pid !== 'number') throw stopped
  const processFd = openProcess(pid, text(Id))
  try {
    return { pid, namespace: openNamespace(`/proc/self/fd/${processFd}/ns/net`) }
  } catch (error) {
    throw hasErrno(error, 'ENOENT', 'ESRCH') ? stopped : error
  } finally {
    closeSync(processFd)
  }
}

/** Connects to 127.0.0.1, or else to an address on which the container listens on that port. */
async function connect({ pid, namespace }: OpenedContainer, port: number): Promise<Duplex> {
  const attempt = (host: string): Promise<Duplex | undefined> =>
    dialInNamespace(namespace, { host, port }, systemClock).catch((error: unknown) => {
      if (hasErrno(error, 'ECONNREFUSED', 'EADDRNOTAVAIL', 'ENETUNREACH')) return undefined
      throw error
    })
  const usual = await attempt('127.0.0.1')
  if (usual !== undefined) return usual
  const open = listeningSockets(pid) ?? []
  for (const { ip } of open.filter((each) => each.port === port)) {
    const socket = await attempt(ip.version === 6 && ip.value === 0n ? '::1' : formatIp(ip))
    if (socket !== undefined) return socket
  }
  // The DNS servers of Docker and Skep listen in the container's namespace too.
  const own = open.filter(({ ip }) => !['127.0.0.11', '127.0.0.53'].includes(formatIp(ip)))
  const ports = [...new Set(own.map((each) => each.port))].sort((a, b) => a - b)
  const others =
    ports.length === 0 ? '' : `; it listens on ${ports.slice(0, portsShownMax).join(', ')}`
  throw new CodedError('conflict', `the container refuses connections on TCP port ${port}${others}`)
}
