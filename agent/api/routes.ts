// The table of API routes that the agent serves itself. Other requests are forwarded to the
// container engine. Requests for cluster paths, such as /services, are never forwarded. The engine
// may be in a Docker swarm, and would then respond for that swarm instead of the Skep cluster.

import type { ApiContext } from './cluster-context.ts'
import { streamEvents } from './events.ts'
import { createRouter, type Route, type Router } from './http/router.ts'
import { serviceLogs, taskLogs } from './logs.ts'
import {
  connectNetwork,
  createNetwork,
  disconnectNetwork,
  inspectNetwork,
  listNetworks,
  pruneNetworks,
  removeNetwork,
} from './networks.ts'
import { inspectNode, listNodes, removeNode, updateNode } from './nodes.ts'
import { createContainer, createExec, listContainers } from './proxy/containers.ts'
import { pruneVolumes, removeVolume } from './proxy/volumes.ts'
import { configs, secrets } from './secrets-configs.ts'
import {
  createService,
  inspectService,
  listServices,
  rebalanceService,
  removeService,
  updateService,
} from './services.ts'
import {
  createClusterVolume,
  inspectClusterVolume,
  listClusterVolumes,
  pruneClusterVolumes,
  removeClusterVolume,
} from './skep/cluster-volumes.ts'
import { createLogin, listLogins, removeLogin } from './skep/logins.ts'
import { showMetrics } from './skep/metrics.ts'
import { nodeLog } from './skep/node-log.ts'
import { checkPaths, checkServices, findPaths } from './skep/placement.ts'
import { profileAgent } from './skep/profile.ts'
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
import { inspectTask, listTasks } from './tasks.ts'

type Shared = { readonly api: ApiContext }

/**
 * The modules for HTTP host names (`agent host`) are loaded on demand. An agent never loads these
 * modules if its cluster does not use host names.
 */
const hosts = () => import('./skep/hosts.ts')
const acme = () => import('./skep/acme.ts')
const hostLabels = () => import('./skep/host-labels.ts')
/**
 * The module with the resource usage routes is loaded on the first request for one of these routes.
 */
const usage = () => import('./skep/usage.ts')
const alerts = () => import('./skep/alerts.ts')
const tokens = () => import('./skep/tokens.ts')
const addresses = () => import('./skep/addresses.ts')
const volumeMoves = () => import('./skep/volume-moves.ts')
const volumeBackups = () => import('./skep/volume-backups.ts')
const backupSchedule = () => import('./skep/backup-schedule.ts')
const upgradeFiles = () => import('./skep/upgrade-files.ts')

/** The routes, in the order in which they are matched. */
export const routes: readonly Route<Shared>[] = [
  { method: 'GET', path: '/_ping', handle: ping },
  { method: 'HEAD', path: '/_ping', handle: ping },
  { method: 'GET', path: '/version', handle: version },
  { method: 'GET', path: '/info', handle: info },
  { method: 'GET', path: '/events', handle: streamEvents },

  { method: 'GET', path: '/swarm', handle: inspectSwarm },
  { method: 'POST', path: '/swarm/init', handle: initSwarm },
  { method: 'POST', path: '/swarm/update', handle: updateSwarm },
  { method: 'POST', path: '/swarm/leave', handle: leaveSwarm },
  { method: 'POST', path: '/swarm/join', handle: joinSwarm },
  { method: 'POST', path: '/swarm/unlock', handle: unlockSwarm },
  { method: 'GET', path: '/swarm/unlockkey', handle: showUnlockKey },

  { method: 'POST', path: '/skep/reconnect', handle: reconnectNode },
  { method: 'GET', path: '/skep/restart', handle: inspectRun },
  { method: 'POST', path: '/skep/restart', handle: restartAgent },
  { method: 'POST', path: '/skep/recover', handle: recoverSwarm },
  { method: 'POST', path: '/skep/services/{id}/rebalance', handle: rebalanceService },
  { method: 'POST', path: '/skep/services/check', handle: checkServices },
  { method: 'POST', path: '/skep/paths/check', handle: checkPaths },
  { method: 'POST', path: '/skep/paths/find', handle: findPaths },
  { method: 'POST', path: '/skep/backup', handle: backupSwarm },
  {
    method: 'GET',
    path: '/skep/backup/schedule',
    handle: async (call) => (await backupSchedule()).showSchedule(call),
  },
  {
    method: 'POST',
    path: '/skep/backup/schedule',
    handle: async (call) => (await backupSchedule()).setSchedule(call),
  },
  {
    method: 'DELETE',
    path: '/skep/backup/schedule',
    handle: async (call) => (await backupSchedule()).removeSchedule(call),
  },
  {
    method: 'POST',
    path: '/skep/backup/run',
    handle: async (call) => (await backupSchedule()).runBackup(call),
  },
  { method: 'POST', path: '/skep/restore', handle: restoreSwarm },
  { method: 'GET', path: '/skep/metrics', handle: showMetrics },
  {
    method: 'GET',
    path: '/skep/usage',
    handle: async (call) => (await usage()).showUsage(call),
  },
  // This is the former path of the route above. Clients from earlier releases still use this path.
  {
    method: 'GET',
    path: '/skep/figures',
    handle: async (call) => (await usage()).showUsage(call),
  },
  { method: 'GET', path: '/skep/nodes/{id}/logs', handle: nodeLog },
  {
    method: 'GET',
    path: '/skep/services/{id}/access-log',
    handle: async (call) => (await import('./skep/access-log.ts')).accessLog(call),
  },
  {
    method: 'GET',
    path: '/skep/overview',
    handle: async (call) => (await import('./skep/overview.ts')).showOverview(call),
  },
  {
    method: 'GET',
    path: '/skep/upgrade',
    handle: async (call) => (await import('./skep/upgrade.ts')).showUpgrade(call),
  },
  {
    method: 'POST',
    path: '/skep/upgrade/{action}',
    handle: async (call) => (await import('./skep/upgrade.ts')).steerUpgrade(call),
  },
  {
    method: 'POST',
    path: '/skep/upgrade/files/{sha256}/begin',
    handle: async (call) => (await upgradeFiles()).beginUpload(call),
  },
  {
    method: 'POST',
    path: '/skep/upgrade/files/{sha256}/finish',
    handle: async (call) => (await upgradeFiles()).finishUpload(call),
  },
  { method: 'GET', path: '/skep/profile', handle: profileAgent },
  {
    method: 'GET',
    path: '/skep/tokens',
    handle: async (call) => (await tokens()).listTokens(call),
  },
  {
    method: 'POST',
    path: '/skep/tokens/create',
    handle: async (call) => (await tokens()).createToken(call),
  },
  {
    method: 'GET',
    path: '/skep/tokens/{name}',
    handle: async (call) => (await tokens()).inspectToken(call),
  },
  {
    method: 'DELETE',
    path: '/skep/tokens/{name}',
    handle: async (call) => (await tokens()).removeToken(call),
  },
  {
    method: 'POST',
    path: '/skep/deferred-join',
    handle: async (call) => (await tokens()).deferJoin(call),
  },
  { method: 'GET', path: '/skep/logins', handle: listLogins },
  { method: 'POST', path: '/skep/logins/create', handle: createLogin },
  { method: 'DELETE', path: '/skep/logins/{registry}', handle: removeLogin },
  {
    method: 'GET',
    path: '/skep/addresses',
    handle: async (call) => (await addresses()).listAddresses(call),
  },
  {
    method: 'GET',
    path: '/skep/addresses/local',
    handle: async (call) => (await addresses()).listLocalAddresses(call),
  },
  {
    method: 'POST',
    path: '/skep/addresses/create',
    handle: async (call) => (await addresses()).createAddress(call),
  },
  {
    method: 'POST',
    path: '/skep/addresses/check',
    handle: async (call) => (await addresses()).checkAddressHere(call),
  },
  {
    method: 'DELETE',
    path: '/skep/addresses/{address}',
    handle: async (call) => (await addresses()).removeAddress(call),
  },
  { method: 'GET', path: '/skep/volumes', handle: listClusterVolumes },
  { method: 'POST', path: '/skep/volumes/create', handle: createClusterVolume },
  { method: 'POST', path: '/skep/volumes/prune', handle: pruneClusterVolumes },
  { method: 'GET', path: '/skep/volumes/{name}', handle: inspectClusterVolume },
  { method: 'DELETE', path: '/skep/volumes/{name}', handle: removeClusterVolume },
  {
    method: 'POST',
    path: '/skep/volumes/{name}/move',
    handle: async (call) => (await volumeMoves()).startMove(call),
  },
  {
    method: 'GET',
    path: '/skep/volumes/{name}/move',
    handle: async (call) => (await volumeMoves()).showMove(call),
  },
  {
    method: 'DELETE',
    path: '/skep/volumes/{name}/move',
    handle: async (call) => (await volumeMoves()).cancelMove(call),
  },
  {
    method: 'GET',
    path: '/skep/volume-rounds/{group}',
    handle: async (call) => (await volumeMoves()).showRound(call),
  },
  {
    method: 'GET',
    path: '/skep/volumes/{name}/backups',
    handle: async (call) => (await volumeBackups()).listBackups(call),
  },
  {
    method: 'POST',
    path: '/skep/volumes/{name}/{job}',
    handle: async (call) => (await volumeBackups()).runBackupJob(call),
  },
  {
    method: 'POST',
    path: '/skep/alerts/{secret}/test',
    handle: async (call) => (await alerts()).sendTestAlert(call),
  },
  // This is the former path of the route above. Clients from earlier releases still use the former
  // path.
  {
    method: 'POST',
    path: '/skep/alerts/{secret}/tell',
    handle: async (call) => (await alerts()).sendTestAlert(call),
  },
  { method: 'GET', path: '/skep/hosts', handle: async (call) => (await hosts()).listHosts(call) },
  {
    method: 'GET',
    path: '/skep/hosts/{name}',
    handle: async (call) => (await hosts()).inspectHost(call),
  },
  {
    method: 'POST',
    path: '/skep/hosts/{name}/retry',
    handle: async (call) => (await hosts()).retryHost(call),
  },
  {
    method: 'GET',
    path: '/skep/host-ca',
    handle: async (call) => (await hosts()).showHostRoot(call),
  },
  {
    method: 'POST',
    path: '/skep/host-ca/rotate',
    handle: async (call) => (await hosts()).rotateHostRoot(call),
  },
  { method: 'GET', path: '/skep/acme', handle: async (call) => (await acme()).inspectAcme(call) },
  { method: 'POST', path: '/skep/acme', handle: async (call) => (await acme()).updateAcme(call) },
  {
    method: 'GET',
    path: '/skep/host-labels',
    handle: async (call) => (await hostLabels()).showHostLabels(call),
  },
  {
    method: 'POST',
    path: '/skep/host-labels',
    handle: async (call) => (await hostLabels()).updateHostLabels(call),
  },

  { method: 'GET', path: '/nodes', handle: listNodes },
  { method: 'GET', path: '/nodes/{id}', handle: inspectNode },
  { method: 'POST', path: '/nodes/{id}/update', handle: updateNode },
  { method: 'DELETE', path: '/nodes/{id}', handle: removeNode },

  { method: 'GET', path: '/services', handle: listServices },
  { method: 'POST', path: '/services/create', handle: createService },
  { method: 'GET', path: '/services/{id}', handle: inspectService },
  { method: 'POST', path: '/services/{id}/update', handle: updateService },
  { method: 'DELETE', path: '/services/{id}', handle: removeService },
  { method: 'GET', path: '/services/{id}/logs', handle: serviceLogs },

  { method: 'GET', path: '/tasks', handle: listTasks },
  { method: 'GET', path: '/tasks/{id}', handle: inspectTask },
  { method: 'GET', path: '/tasks/{id}/logs', handle: taskLogs },

  { method: 'GET', path: '/secrets', handle: secrets.list },
  { method: 'POST', path: '/secrets/create', handle: secrets.create },
  { method: 'GET', path: '/secrets/{id}', handle: secrets.inspect },
  { method: 'POST', path: '/secrets/{id}/update', handle: secrets.update },
  { method: 'DELETE', path: '/secrets/{id}', handle: secrets.remove },

  { method: 'GET', path: '/containers/json', handle: listContainers },
  { method: 'POST', path: '/containers/create', handle: createContainer },
  { method: 'POST', path: '/containers/{id}/exec', handle: createExec },
  { method: 'GET', path: '/networks', handle: listNetworks },
  { method: 'POST', path: '/networks/create', handle: createNetwork },
  { method: 'POST', path: '/networks/prune', handle: pruneNetworks },
  { method: 'GET', path: '/networks/{id}', handle: inspectNetwork },
  { method: 'DELETE', path: '/networks/{id}', handle: removeNetwork },
  { method: 'POST', path: '/networks/{id}/connect', handle: connectNetwork },
  { method: 'POST', path: '/networks/{id}/disconnect', handle: disconnectNetwork },

  { method: 'POST', path: '/volumes/prune', handle: pruneVolumes },
  { method: 'DELETE', path: '/volumes/{name}', handle: removeVolume },

  { method: 'GET', path: '/configs', handle: configs.list },
  { method: 'POST', path: '/configs/create', handle: configs.create },
  { method: 'GET', path: '/configs/{id}', handle: configs.inspect },
  { method: 'POST', path: '/configs/{id}/update', handle: configs.update },
  { method: 'DELETE', path: '/configs/{id}', handle: configs.remove },
]

const clusterWords = new Set(['swarm', 'nodes', 'services', 'tasks', 'secrets', 'configs'])

/** Finds the route for a request. `path` excludes the version prefix and the query. */
export const findClusterRoute: Router<Shared> = createRouter(routes)

/** Reports whether a request must be forwarded to the container engine. */
export function isForEngine(method: string, path: string): boolean {
  return !clusterWords.has(path.split('/')[1] ?? '') && findClusterRoute(method, path) === undefined
}
