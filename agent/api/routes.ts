// The table of API routes that the agent serves itself. Other requests are forwarded to the
// container engine. Requests for cluster paths, such as /services, are never forwarded. The engine
// may be in a Docker swarm, and would then respond for that swarm instead of the Skep cluster.

import type { AccessRole } from '../../core/object/access/author.ts'
import type { ApiContext, UpgradeRequest } from './cluster-context.ts'
import { createRouter, lazy, type Route, type Router } from './http/router.ts'
import { configs, secrets } from './secrets-configs.ts'
import { createLogin, listLogins, removeLogin } from './skep/logins.ts'
import { showMetrics } from './skep/metrics.ts'
import { reconnectNode } from './skep/reconnect.ts'
import { inspectRun, restartAgent } from './skep/restart.ts'
import {
  backupSwarm,
  initSwarm,
  inspectSwarm,
  joinSwarm,
  leaveSwarm,
  recoverSwarm,
  restoreSwarm,
  showUnlockKey,
  unlockSwarm,
  updateSwarm,
} from './swarm.ts'
import { info, ping, version } from './system.ts'

type Shared = { readonly api: ApiContext }

/**
 * The lowest role that may use a route. An administrator may use every route. Neither `read` nor
 * `deploy` includes the other, because `read` sees the whole cluster and `deploy` sees one stack.
 * Both may use a route that is marked `any`, so its handler must take all objects from the view of
 * `call.api.backend`, which contains only what the role may see.
 */
export type RouteRole = AccessRole | 'any'

export interface ClusterRoute extends Route<Shared> {
  readonly role: RouteRole
  /** Serves an administrator's request that upgrades the connection. */
  readonly upgrade?: (api: ApiContext, asked: UpgradeRequest) => Promise<void>
}

// These modules are loaded at the first request for one of their routes, so that an unused feature
// takes no memory.
const events = () => import('./events.ts')
const logs = () => import('./logs.ts')
const networks = () => import('./networks.ts')
const nodes = () => import('./nodes.ts')
const containers = () => import('./proxy/containers.ts')
const containerViews = () => import('./proxy/container-views.ts')
const taskContainers = () => import('./proxy/task-containers.ts')
const volumes = () => import('./proxy/volumes.ts')
const services = () => import('./services.ts')
const volumePrune = () => import('./skep/volume-prune.ts')
const clusterVolumes = () => import('./skep/cluster-volumes.ts')
const dataPlaces = () => import('./skep/data-places.ts')
const dial = () => import('./skep/dial.ts')
const hostAccess = () => import('./skep/host-access.ts')
const nodeReplacement = () => import('./skep/node-replacement.ts')
const nodeLogs = () => import('./skep/node-log.ts')
const placement = () => import('./skep/placement.ts')
const previews = () => import('./skep/previews.ts')
const requestCounts = () => import('./skep/request-counts.ts')
const projectFiles = () => import('./skep/project-files.ts')
const profile = () => import('./skep/profile.ts')
const tasks = () => import('./tasks.ts')
const hosts = () => import('./skep/hosts.ts')
const acme = () => import('./skep/acme.ts')
const addressPool = () => import('./skep/address-pool.ts')
const trustedNodes = () => import('./skep/trusted-nodes.ts')
const hostLabels = () => import('./skep/host-labels.ts')
const usage = () => import('./skep/usage.ts')
const alerts = () => import('./skep/alerts.ts')
const keys = () => import('./skep/keys.ts')
const tokens = () => import('./skep/tokens.ts')
const sources = () => import('./skep/sources.ts')
const stackDeployments = () => import('./skep/stack-deployments.ts')
const stackNodes = () => import('./skep/stack-nodes.ts')
const stackHistory = () => import('./skep/stack-history.ts')
const addresses = () => import('./skep/addresses.ts')
const volumeMoves = () => import('./skep/volume-moves.ts')
const volumeData = () => import('./skep/volume-data.ts')
const volumeBackups = () => import('./skep/volume-backups.ts')
const backupSchedule = () => import('./skep/backup-schedule.ts')
const encryptedSecrets = () => import('./skep/encrypted-secrets.ts')
const accessLog = () => import('./skep/access-log.ts')
const overview = () => import('./skep/overview.ts')
const olderEngines = () => import('./proxy/older-engines.ts')
const pushes = () => import('./proxy/pushes.ts')
const webUi = () => import('./skep/web-ui.ts')
const upgrade = () => import('./skep/upgrade.ts')
const upgradeFiles = () => import('./skep/upgrade-files.ts')

/** The routes, in the order in which they are matched. */
export const routes: readonly ClusterRoute[] = [
  route('any', 'GET /_ping', ping),
  route('any', 'HEAD /_ping', ping),
  route('any', 'GET /version', version),
  route('any', 'GET /info', info),
  route('any', 'GET /events', lazy(events, 'streamEvents')),

  route('admin', 'GET /swarm', inspectSwarm),
  route('admin', 'POST /swarm/init', initSwarm),
  route('admin', 'POST /swarm/update', updateSwarm),
  route('admin', 'POST /swarm/leave', leaveSwarm),
  route('admin', 'POST /swarm/join', joinSwarm),
  route('admin', 'POST /swarm/unlock', unlockSwarm),
  route('admin', 'GET /swarm/unlockkey', showUnlockKey),

  route('admin', 'POST /skep/reconnect', reconnectNode),
  route('admin', 'GET /skep/restart', inspectRun),
  route('admin', 'POST /skep/restart', restartAgent),
  route('admin', 'POST /skep/recover', recoverSwarm),
  route('deploy', 'POST /skep/services/{id}/rebalance', lazy(services, 'rebalanceService')),
  route('deploy', 'POST /skep/services/{id}/restart', lazy(services, 'restartService')),
  route('deploy', 'POST /skep/services/check', lazy(placement, 'checkServices')),
  route('deploy', 'GET /skep/services/{id}/preview', lazy(previews, 'previewService')),
  route('admin', 'GET /skep/nodes/{id}/drain', lazy(previews, 'previewNodeDrain')),
  route('any', 'GET /skep/services/{id}/requests', lazy(requestCounts, 'countRequests')),
  route('admin', 'POST /skep/paths/check', lazy(placement, 'checkPaths')),
  route('admin', 'POST /skep/paths/locate', lazy(dataPlaces, 'locatePaths')),
  route('any', 'POST /skep/paths/find', lazy(placement, 'findPaths')),
  route('admin', 'POST /skep/stacks/{name}/files', lazy(projectFiles, 'receiveFiles')),
  route('admin', 'POST /skep/stacks/{name}/files/digests', lazy(projectFiles, 'digestFiles')),
  route('admin', 'POST /skep/backup', backupSwarm),
  route('admin', 'GET /skep/backup/schedule', lazy(backupSchedule, 'showSchedule')),
  route('admin', 'POST /skep/backup/schedule', lazy(backupSchedule, 'setSchedule')),
  route('admin', 'DELETE /skep/backup/schedule', lazy(backupSchedule, 'removeSchedule')),
  route('admin', 'GET /skep/backup/stored', lazy(backupSchedule, 'listStoredBackups')),
  route('admin', 'POST /skep/backup/run', lazy(backupSchedule, 'runBackup')),
  route('admin', 'POST /skep/backup/forget', lazy(backupSchedule, 'forgetBackups')),
  route('admin', 'POST /skep/restore', restoreSwarm),
  route('read', 'GET /skep/metrics', showMetrics),
  route('any', 'GET /skep/usage', lazy(usage, 'showUsage')),
  // This is the former path of the route above. Clients from earlier releases still use this path.
  route('any', 'GET /skep/figures', lazy(usage, 'showUsage')),
  route('admin', 'POST /skep/nodes/{id}/replacement', lazy(nodeReplacement, 'replaceNode')),
  route('admin', 'DELETE /skep/nodes/{id}/replacement', lazy(nodeReplacement, 'cancelReplacement')),
  route('admin', 'POST /skep/nodes/{id}/readmit', lazy(nodes, 'readmitNode')),
  route('admin', 'GET /skep/nodes/{id}/logs', lazy(nodeLogs, 'nodeLog')),
  {
    ...route('admin', 'POST /skep/nodes/{id}/host', lazy(hostAccess, 'checkHost')),
    upgrade: async (...request) => (await hostAccess()).enterHost(...request),
  },
  {
    ...route('admin', 'POST /skep/containers/{id}/dial', lazy(dial, 'checkDial')),
    upgrade: async (...request) => (await dial()).dialContainer(...request),
  },
  route('any', 'GET /skep/services/{id}/access-log', lazy(accessLog, 'accessLog')),
  route('any', 'GET /skep/overview', lazy(overview, 'showOverview')),
  route('read', 'GET /skep/upgrade', lazy(upgrade, 'showUpgrade')),
  route('admin', 'POST /skep/upgrade/{action}', lazy(upgrade, 'steerUpgrade')),
  route('admin', 'POST /skep/upgrade/files/{sha256}/begin', lazy(upgradeFiles, 'beginUpload')),
  route('admin', 'POST /skep/upgrade/files/{sha256}/finish', lazy(upgradeFiles, 'finishUpload')),
  route('admin', 'GET /skep/pushes/{key}', lazy(pushes, 'showPush')),
  route('admin', 'POST /skep/pushes/{key}', lazy(pushes, 'receivePush')),
  route('admin', 'GET /skep/profile', lazy(profile, 'profileAgent')),
  route('any', 'GET /skep/sources', lazy(sources, 'listSources')),
  route('admin', 'POST /skep/sources/{stack}', lazy(sources, 'followSource')),
  route('admin', 'DELETE /skep/sources/{stack}', lazy(sources, 'unfollowSource')),
  route('admin', 'POST /skep/sources/{stack}/preview', lazy(sources, 'previewSource')),
  route('deploy', 'POST /skep/sources/{stack}/sync', lazy(sources, 'syncSource')),
  route('any', 'POST /skep/stacks/{name}/plan', lazy(stackDeployments, 'previewStack')),
  route('deploy', 'POST /skep/stacks/{name}/deploy', lazy(stackDeployments, 'deployStack')),
  route('deploy', 'POST /skep/stacks/{name}/rollback', lazy(stackDeployments, 'rollBackStack')),
  route('deploy', 'POST /skep/stacks/{name}/promote', lazy(stackDeployments, 'promoteStack')),
  route('any', 'GET /skep/stacks/{name}/nodes', lazy(stackNodes, 'listStackNodes')),
  route('any', 'GET /skep/stacks/{name}/history', lazy(stackHistory, 'showHistory')),
  route('admin', 'GET /skep/tokens', lazy(tokens, 'listTokens')),
  route('admin', 'POST /skep/tokens/create', lazy(tokens, 'createToken')),
  route('admin', 'GET /skep/tokens/{name}', lazy(tokens, 'inspectToken')),
  route('admin', 'DELETE /skep/tokens/{name}', lazy(tokens, 'removeToken')),
  route('admin', 'POST /skep/deferred-join', lazy(tokens, 'deferJoin')),
  route('any', 'GET /skep/stacks/{name}/rules', lazy(stackHistory, 'showLeftRules')),
  route('any', 'GET /skep/stacks/{name}/recipient', lazy(encryptedSecrets, 'showRecipient')),
  route('admin', 'POST /skep/stacks/{name}/recipient', lazy(encryptedSecrets, 'createRecipient')),
  route('any', 'GET /skep/rights', lazy(keys, 'showRights')),
  route('admin', 'GET /skep/keys', lazy(keys, 'listKeys')),
  route('admin', 'POST /skep/keys/create', lazy(keys, 'createKey')),
  route('admin', 'DELETE /skep/keys/{name}', lazy(keys, 'removeKey')),
  route('any', 'GET /skep/stacks/{name}/grants', lazy(keys, 'listGrants')),
  route('admin', 'POST /skep/stacks/{name}/allow', lazy(keys, 'allowGrants')),
  route('admin', 'POST /skep/stacks/{name}/deny', lazy(keys, 'denyGrants')),
  route('admin', 'GET /skep/audit', lazy(keys, 'listAudit')),
  route('admin', 'POST /skep/audit/start', lazy(keys, 'startAudit')),
  route('admin', 'GET /skep/logins', listLogins),
  route('admin', 'POST /skep/logins/create', createLogin),
  route('admin', 'DELETE /skep/logins/{registry}', removeLogin),
  route('read', 'GET /skep/addresses', lazy(addresses, 'listAddresses')),
  route('admin', 'GET /skep/addresses/local', lazy(addresses, 'listLocalAddresses')),
  route('admin', 'POST /skep/addresses/create', lazy(addresses, 'createAddress')),
  route('admin', 'POST /skep/addresses/check', lazy(addresses, 'checkAddressHere')),
  route('admin', 'DELETE /skep/addresses/{address}', lazy(addresses, 'removeAddress')),
  route('any', 'GET /skep/volumes', lazy(clusterVolumes, 'listClusterVolumes')),
  route('admin', 'POST /skep/volumes/create', lazy(clusterVolumes, 'createClusterVolume')),
  route('admin', 'POST /skep/volumes/prune', lazy(volumePrune, 'pruneClusterVolumes')),
  route('admin', 'GET /skep/volume-prune', lazy(volumePrune, 'previewPrune')),
  route('admin', 'GET /skep/volumes/{name}', lazy(clusterVolumes, 'inspectClusterVolume')),
  route('admin', 'DELETE /skep/volumes/{name}', lazy(clusterVolumes, 'removeClusterVolume')),
  route('admin', 'POST /skep/volumes/{name}/move', lazy(volumeMoves, 'startMove')),
  route('admin', 'GET /skep/volumes/{name}/move', lazy(volumeMoves, 'showMove')),
  route('admin', 'DELETE /skep/volumes/{name}/move', lazy(volumeMoves, 'cancelMove')),
  route('admin', 'POST /skep/volumes/{name}/accept', lazy(volumeData, 'acceptData')),
  route('admin', 'POST /skep/volumes/{name}/discard', lazy(volumeData, 'discardData')),
  route('admin', 'POST /skep/volume-data/{name}/{action}', lazy(volumeData, 'settleOwnData')),
  route('admin', 'GET /skep/volume-rounds/{group}', lazy(volumeMoves, 'showRound')),
  route('admin', 'GET /skep/volumes/{name}/backups', lazy(volumeBackups, 'listBackups')),
  route('admin', 'POST /skep/volumes/{name}/{job}', lazy(volumeBackups, 'runBackupJob')),
  route('admin', 'POST /skep/alerts/{secret}/test', lazy(alerts, 'sendTestAlert')),
  // This is the former path of the route above. Clients from earlier releases still use the former
  // path.
  route('admin', 'POST /skep/alerts/{secret}/tell', lazy(alerts, 'sendTestAlert')),
  route('any', 'GET /skep/hosts', lazy(hosts, 'listHosts')),
  route('read', 'GET /skep/hosts/{name}', lazy(hosts, 'inspectHost')),
  route('admin', 'POST /skep/hosts/{name}/retry', lazy(hosts, 'retryHost')),
  route('admin', 'POST /skep/hosts/{name}/rekey', lazy(hosts, 'rekeyHost')),
  route('read', 'GET /skep/host-ca', lazy(hosts, 'showHostRoot')),
  route('admin', 'POST /skep/host-ca/rotate', lazy(hosts, 'rotateHostRoot')),
  route('any', 'GET /skep/ui', lazy(webUi, 'showWebUi')),
  route('admin', 'POST /skep/ui', lazy(webUi, 'enableWebUi')),
  route('admin', 'DELETE /skep/ui', lazy(webUi, 'disableWebUi')),
  route('admin', 'GET /skep/acme', lazy(acme, 'inspectAcme')),
  route('admin', 'POST /skep/acme', lazy(acme, 'updateAcme')),
  route('admin', 'POST /skep/address-pool', lazy(addressPool, 'updateAddressPool')),
  route('admin', 'GET /skep/trusted-nodes', lazy(trustedNodes, 'showTrustedNodes')),
  route('admin', 'GET /skep/host-labels', lazy(hostLabels, 'showHostLabels')),
  route('admin', 'POST /skep/host-labels', lazy(hostLabels, 'updateHostLabels')),

  route('any', 'GET /nodes', lazy(nodes, 'listNodes')),
  route('any', 'GET /nodes/{id}', lazy(nodes, 'inspectNode')),
  route('admin', 'POST /nodes/{id}/update', lazy(nodes, 'updateNode')),
  route('admin', 'DELETE /nodes/{id}', lazy(nodes, 'removeNode')),

  route('any', 'GET /services', lazy(services, 'listServices')),
  route('deploy', 'POST /services/create', lazy(services, 'createService')),
  route('any', 'GET /services/{id}', lazy(services, 'inspectService')),
  route('deploy', 'POST /services/{id}/update', lazy(services, 'updateService')),
  route('deploy', 'DELETE /services/{id}', lazy(services, 'removeService')),
  route('any', 'GET /services/{id}/logs', lazy(logs, 'serviceLogs')),

  route('any', 'GET /tasks', lazy(tasks, 'listTasks')),
  route('any', 'GET /tasks/{id}', lazy(tasks, 'inspectTask')),
  route('any', 'GET /tasks/{id}/logs', lazy(logs, 'taskLogs')),

  route('any', 'GET /secrets', secrets.list),
  route('deploy', 'POST /secrets/create', secrets.create),
  route('any', 'GET /secrets/{id}', secrets.inspect),
  route('deploy', 'POST /secrets/{id}/update', secrets.update),
  route('deploy', 'DELETE /secrets/{id}', secrets.remove),

  route('admin', 'GET /containers/json', lazy(containerViews, 'listContainers')),
  route('admin', 'GET /containers/{id}/json', lazy(containerViews, 'inspectContainer')),
  route('admin', 'POST /containers/create', lazy(containers, 'createContainer')),
  route('admin', 'POST /containers/{id}/exec', lazy(containers, 'createExec')),
  route('admin', 'POST /containers/{id}/start', lazy(taskContainers, 'startContainer')),
  route('admin', 'POST /containers/{id}/restart', lazy(taskContainers, 'restartContainer')),
  route('admin', 'POST /containers/{id}/stop', lazy(taskContainers, 'stopContainer')),
  route('admin', 'POST /containers/{id}/kill', lazy(taskContainers, 'killContainer')),
  route('admin', 'POST /containers/{id}/update', lazy(taskContainers, 'updateContainer')),
  route('admin', 'DELETE /containers/{id}', lazy(taskContainers, 'removeContainer')),
  route('any', 'GET /networks', lazy(networks, 'listNetworks')),
  route('deploy', 'POST /networks/create', lazy(networks, 'createNetwork')),
  route('admin', 'POST /networks/prune', lazy(networks, 'pruneNetworks')),
  route('any', 'GET /networks/{id}', lazy(networks, 'inspectNetwork')),
  route('deploy', 'DELETE /networks/{id}', lazy(networks, 'removeNetwork')),
  route('admin', 'POST /networks/{id}/connect', lazy(networks, 'connectNetwork')),
  route('admin', 'POST /networks/{id}/disconnect', lazy(networks, 'disconnectNetwork')),

  route('admin', 'GET /system/df', lazy(olderEngines, 'showDiskUse')),
  route('admin', 'GET /images/json', lazy(olderEngines, 'listImages')),
  route('admin', 'GET /images/get', lazy(olderEngines, 'saveImages')),
  route('admin', 'GET /images/{name*}/get', lazy(olderEngines, 'saveImages')),
  route('admin', 'GET /images/{name*}/json', lazy(olderEngines, 'inspectImage')),
  route('admin', 'GET /images/{name*}/history', lazy(olderEngines, 'showImageHistory')),
  route('admin', 'POST /build/prune', lazy(olderEngines, 'pruneBuilds')),

  route('admin', 'POST /volumes/create', lazy(volumes, 'createVolume')),
  route('admin', 'POST /volumes/prune', lazy(volumes, 'pruneVolumes')),
  route('admin', 'DELETE /volumes/{name}', lazy(volumes, 'removeVolume')),

  route('any', 'GET /configs', configs.list),
  route('deploy', 'POST /configs/create', configs.create),
  route('any', 'GET /configs/{id}', configs.inspect),
  route('deploy', 'POST /configs/{id}/update', configs.update),
  route('deploy', 'DELETE /configs/{id}', configs.remove),
]

type Handler = ClusterRoute['handle']

function route(
  role: RouteRole,
  request: `${'GET' | 'HEAD' | 'POST' | 'DELETE'} /${string}`,
  handle: Handler,
): ClusterRoute {
  const [method = '', path = ''] = request.split(' ')
  return { role, method, path, handle }
}

const clusterWords = new Set(['swarm', 'nodes', 'services', 'tasks', 'secrets', 'configs'])

/** Finds the route for a request. `path` excludes the version prefix and the query. */
export const findClusterRoute: Router<Shared> = createRouter(routes)

/** Finds the agent's own route that can upgrade the connection of this request. */
export function findUpgrade(
  method: string,
  path: string,
): { readonly upgrade: NonNullable<ClusterRoute['upgrade']>; readonly id: string } | undefined {
  const found = findClusterRoute(method, path)
  const upgrade = routes.find((each) => each === found?.route)?.upgrade
  return upgrade && { upgrade, id: found?.params[0] ?? '' }
}

/** Reports whether a request must be forwarded to the container engine. */
export function isForEngine(method: string, path: string): boolean {
  return !clusterWords.has(path.split('/')[1] ?? '') && findClusterRoute(method, path) === undefined
}
