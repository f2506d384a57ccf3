// Implements the routes that create, join, inspect, update, back up, recover and leave a cluster.

import type { IncomingMessage } from 'node:http'
import { CodedError } from '../../core/base/error.ts'
import type { ClusterSpec, JoinSecrets } from '../../core/object/cluster.ts'
import { defaultClusterSpec } from '../../core/object/defaults.ts'
import { nodeDomainOf } from '../../core/object/domains/node-domain.ts'
import { hasLeft, listNodes } from '../../core/object/node.ts'
import {
  formatSwarm,
  parseClusterSpec,
  parseRecover,
  parseSwarmInit,
  parseSwarmJoin,
  parseSwarmUnlock,
} from '../../core/spec/cluster-json.ts'
import { formatNames } from '../../core/status/wording.ts'
import type { View } from '../../core/store/view.ts'
import { quorumOf, votersOf } from '../../core/store/voters.ts'
import { swarmTexts } from '../node/swarm-texts.ts'
import type { ClusterRequestContext } from './cluster-context.ts'
import {
  isOn,
  readBody,
  readFlag,
  readJson,
  readObjectVersion,
  sendJson,
  sendNothing,
  sendWarnings,
} from './http/request-context.ts'
import { readView } from './read-view.ts'
import { clusterTls, isRotating } from './tls.ts'

/** POST /swarm/init creates a cluster and responds with the node's ID. */
export async function initSwarm(call: ClusterRequestContext): Promise<void> {
  const request = parseSwarmInit(await readJson(call), defaultClusterSpec)
  sendJson(call, 200, await call.api.backend.init(request))
}

/**
 * POST /skep/recover makes this node the only manager. With `DryRun`, the route only reports what
 * the recovery would do.
 */
export async function recoverSwarm(call: ClusterRequestContext): Promise<void> {
  const request = parseRecover(await readJson(call))
  const plan = await call.api.backend.recover(request)
  sendJson(call, 200, {
    Epoch: plan.epoch,
    Index: plan.index,
    Term: plan.term,
    Uncommitted: plan.uncommitted,
    Forgotten: plan.forgotten,
    Services: plan.services,
    Nodes: plan.nodes,
    DryRun: request.isDryRun,
  })
}

/**
 * POST /skep/backup responds with the backup file. If a new encryption key was generated, a
 * response header contains the key.
 */
export async function backupSwarm(call: ClusterRequestContext): Promise<void> {
  const { request, response, api } = call
  const { bytes, unlockKey } = await api.backend.backup(headerText(request, backupKeyHeader))
  const { auditJob } = await import('./access/job-audit.ts')
  await auditJob(call, { job: 'download' })
  response.writeHead(200, {
    'Content-Type': 'application/octet-stream',
    'Content-Length': bytes.length,
    ...(unlockKey === undefined ? {} : { [backupKeyHeader]: unlockKey }),
  })
  response.end(bytes)
}

/** POST /skep/restore?advertise=ADDRESS&force=1 restores a backup and responds with the node's ID. */
export async function restoreSwarm(call: ClusterRequestContext): Promise<void> {
  const { request, query, api } = call
  const bytes = await readBody(call, backupBytesMax)
  const unlockKey = headerText(request, backupKeyHeader)
  const advertiseAddress = query.get('advertise') ?? ''
  const isForced = isOn(call, 'force')
  sendJson(call, 200, await api.backend.restore({ bytes, unlockKey, advertiseAddress, isForced }))
}

const backupKeyHeader = 'Skep-Key'
/** The maximum size of a backup file. It is enough for a cluster with 100,000 tasks. */
const backupBytesMax = 512 * 1024 * 1024

function headerText(request: IncomingMessage, name: string): string {
  const value = request.headers[name.toLowerCase()]
  return typeof value === 'string' ? value : ''
}

/**
 * POST /swarm/join joins a cluster and responds once this node is connected. With `readmit=1`, a node
 * that is already part of the cluster restores its trust and keeps its ID.
 */
export async function joinSwarm(call: ClusterRequestContext): Promise<void> {
  const { joinToken: token, ...request } = parseSwarmJoin(await readJson(call))
  const readmit = isOn(call, 'readmit') ? { isReadmission: true } : {}
  sendWarnings(call, await call.api.backend.join({ ...request, token, ...readmit }))
}

/** GET /swarm returns the cluster's settings and join tokens. */
export async function inspectSwarm(call: ClusterRequestContext): Promise<void> {
  const { backend } = call.api
  const view = await readView(call)
  const cluster = view.cluster()
  if (cluster === undefined) throw new CodedError('not-in-swarm', swarmTexts.notPart)
  const trust = { tls: clusterTls(backend, cluster), isRotating: isRotating(view, cluster) }
  sendJson(call, 200, formatSwarm(cluster, await backend.joinTokens(), trust))
}

/**
 * POST /swarm/update?version=N updates the settings and optionally rotates tokens and keys.
 * `compromised=1` declares that the old cluster key has leaked. In that case, the new key is not
 * signed with the old key, and both join tokens are rotated too.
 */
export async function updateSwarm(call: ClusterRequestContext): Promise<void> {
  const { backend } = call.api
  const body = await readJson(call)
  const version = readObjectVersion(call, 'swarm')
  const isWorkerRotated = readFlag(call, 'rotateWorkerToken')
  const isManagerRotated = readFlag(call, 'rotateManagerToken')
  const isUnlockKeyRotated = readFlag(call, 'rotateManagerUnlockKey')
  const view = await backend.read()
  const cluster = view.cluster()
  if (cluster === undefined) throw new CodedError('not-in-swarm', swarmTexts.notPart)
  const spec = parseClusterSpec(body, cluster.spec)
  if (!isOn(call, 'force')) checkDomainChange(view, spec)
  const isKeyRotated = spec.ca.forceRotate !== cluster.spec.ca.forceRotate
  const isCompromised = isKeyRotated && isOn(call, 'compromised')
  const rotate: Partial<JoinSecrets> = {
    ...(isWorkerRotated || isCompromised ? { worker: backend.makeJoinSecret() } : {}),
    ...(isManagerRotated || isCompromised ? { manager: backend.makeJoinSecret() } : {}),
  }
  const { submitWithTerms } = await import('./skep/acme.ts')
  const { warnings } = await submitWithTerms(backend, {
    type: 'cluster.update',
    version,
    spec,
    rotate,
    freshUnlockKey: backend.makeUnlockKey(),
    isUnlockKeyRotated,
    ...(isKeyRotated
      ? { nextKey: backend.makeClusterKey(cluster, { isSigned: !isCompromised }) }
      : {}),
  })
  sendWarnings(call, warnings)
}

/** Throws `failed-precondition` if nodes connect through a domain that the spec gives up. */
function checkDomainChange(view: View, spec: ClusterSpec): void {
  const [before, after] = [nodeDomainOf(view.cluster()?.spec), nodeDomainOf(spec)]
  const nodes = view.all('node').filter((node) => node.description?.isTunneled && !hasLeft(node))
  if (before === undefined || before === after || nodes.length === 0) return
  const which =
    after === undefined ? 'Such a node' : `A node that is offline now, or cannot reach ${after},`
  const text = `${before} is in use by ${listNodes(nodes)}. ${which} would lose its connection until you set ${before} again. To go on anyway, add --force`
  throw new CodedError('failed-precondition', text)
}

/** POST /swarm/unlock decrypts the keys of a locked manager. */
export async function unlockSwarm(call: ClusterRequestContext): Promise<void> {
  await call.api.backend.unlock(parseSwarmUnlock(await readJson(call)))
  sendNothing(call)
}

/** GET /swarm/unlockkey returns the unlock key, which is empty if autolock is disabled. */
export async function showUnlockKey(call: ClusterRequestContext): Promise<void> {
  sendJson(call, 200, { UnlockKey: await call.api.backend.unlockKey() })
}

/** POST /swarm/leave?force=1. Throws `not-in-swarm`, `locked` or `unavailable` with Docker's messages. */
export async function leaveSwarm(call: ClusterRequestContext): Promise<void> {
  const { backend } = call.api
  const force = isOn(call, 'force')
  const { state, isManager, deferredJoin } = backend.state()
  if (deferredJoin !== undefined) {
    await backend.leave({ force })
    return sendJson(call, 200, { DeferredJoinCancelled: true })
  }
  if (state === 'inactive') throw new CodedError('not-in-swarm', swarmTexts.notPart)
  if (!force && state === 'locked') {
    throw new CodedError('locked', swarmTexts.leaveLocked)
  }
  if (!force && isManager) throw new CodedError('unavailable', await whyNotLeave(call))
  const warnings = (await backend.holdings())?.warnings ?? uncheckedWarnings(call)
  await backend.leave({ force })
  sendWarnings(call, warnings)
}

function uncheckedWarnings({ api }: ClusterRequestContext): readonly string[] {
  const names = api.backend.localVolumes()?.usedNames() ?? []
  if (names.length === 0) return []
  return [
    `No manager could confirm that other nodes have ${formatNames(names)}, or any backups on this node. No files were deleted. Keep this disk until you have checked.`,
  ]
}

const leavePrefix =
  'You are attempting to leave the swarm on a node that is participating as a manager. '
const leaveSuffix =
  'The only way to restore a swarm that has lost consensus is to reinitialize it with `--force-new-cluster`. Use `--force` to suppress this message.'

/** Returns Docker's explanation of what would happen to the cluster if this manager left. */
async function whyNotLeave(call: ClusterRequestContext): Promise<string> {
  const { backend } = call.api
  const view = await backend.read().catch((error: unknown) => {
    if (!(error instanceof CodedError)) throw error
  })
  const voters = view === undefined ? [] : votersOf(view, backend.voting())
  const others = voters.filter(({ id }) => id !== backend.state().nodeId)
  if (others.length === voters.length) return `${leavePrefix}${leaveSuffix}`
  if (others.length === 0) {
    return `${leavePrefix}Removing the last manager erases all current state of the swarm. Use \`--force\` to ignore this message. `
  }
  const left = others.filter(({ id }) => backend.managerStatus(id)?.reachability === 'reachable')
  return left.length < quorumOf(voters.length)
    ? `${leavePrefix}Removing this node leaves ${left.length} managers out of ${voters.length}. Without a Raft quorum your swarm will be inaccessible. ${leaveSuffix}`
    : `${leavePrefix}${leaveSuffix}`
}
