// Lists the routes of the built-in engine, which serves the container and image part of Docker's
// API on nodes without Docker. Unsupported routes are listed too, and respond with 501.

import { CodedError } from '../../../core/base/error.ts'
import { param, sendJson } from '../http/request-context.ts'
import { createRouter, lazy, type Route, type Router } from '../http/router.ts'
import { streamEvents } from './event-history.ts'
import type { EngineParts, EngineRequestContext } from './request-context.ts'

// Tasks do not use this API, so most nodes never load these modules.
const attach = () => import('./attach.ts')
const changes = () => import('./container-changes.ts')
const list = () => import('./container-list.ts')
const logs = () => import('./container-logs.ts')
const stats = () => import('./container-stats.ts')
const containers = () => import('./containers.ts')
const copy = () => import('./copy.ts')
const diskUse = () => import('./disk-use.ts')
const exec = () => import('./exec.ts')
const images = () => import('./images.ts')
const networks = () => import('./networks.ts')
const system = () => import('./system.ts')
const volumes = () => import('./volumes.ts')

const loadInstead = 'use a machine with Docker, and transfer the image with save and load'

type Shared = { readonly parts: EngineParts }

/**
 * The routes, in the order in which they are matched. All inspect routes accept slashes in names.
 * The reason is that `docker inspect` tries the same name on every object type, and that name may
 * be an image name with slashes.
 */
export const engineRoutes: readonly Route<Shared>[] = [
  { method: 'GET', path: '/_ping', handle: lazy(system, 'ping') },
  { method: 'HEAD', path: '/_ping', handle: lazy(system, 'ping') },
  { method: 'GET', path: '/version', handle: lazy(system, 'version') },
  { method: 'GET', path: '/info', handle: lazy(system, 'info') },
  { method: 'GET', path: '/events', handle: streamEvents },
  { method: 'GET', path: '/system/df', handle: lazy(diskUse, 'diskUse') },
  { method: 'POST', path: '/auth', handle: lazy(images, 'logIn') },

  { method: 'GET', path: '/containers/json', handle: lazy(list, 'listContainers') },
  { method: 'POST', path: '/containers/create', handle: lazy(containers, 'createContainer') },
  { method: 'POST', path: '/containers/prune', handle: lazy(containers, 'pruneContainers') },
  { method: 'GET', path: '/containers/{id*}/json', handle: lazy(containers, 'inspectContainer') },
  { method: 'POST', path: '/containers/{id}/start', handle: lazy(containers, 'startContainer') },
  { method: 'POST', path: '/containers/{id}/stop', handle: lazy(containers, 'stopContainer') },
  {
    method: 'POST',
    path: '/containers/{id}/restart',
    handle: lazy(containers, 'restartContainer'),
  },
  { method: 'POST', path: '/containers/{id}/kill', handle: lazy(containers, 'killContainer') },
  { method: 'POST', path: '/containers/{id}/update', handle: lazy(containers, 'updateContainer') },
  { method: 'POST', path: '/containers/{id}/pause', handle: lazy(containers, 'pauseContainer') },
  {
    method: 'POST',
    path: '/containers/{id}/unpause',
    handle: lazy(containers, 'unpauseContainer'),
  },
  { method: 'POST', path: '/containers/{id}/rename', handle: lazy(containers, 'renameContainer') },
  { method: 'POST', path: '/containers/{id}/resize', handle: lazy(containers, 'resizeContainer') },
  { method: 'POST', path: '/containers/{id}/wait', handle: lazy(containers, 'waitContainer') },
  {
    method: 'POST',
    path: '/containers/{id}/attach',
    handle: lazy(attach, 'attachContainer'),
    canUpgrade: true,
  },
  { method: 'GET', path: '/containers/{id}/logs', handle: lazy(logs, 'containerLogs') },
  { method: 'GET', path: '/containers/{id}/top', handle: lazy(stats, 'topContainer') },
  { method: 'GET', path: '/containers/{id}/stats', handle: lazy(stats, 'containerStats') },
  { method: 'GET', path: '/containers/{id}/changes', handle: lazy(changes, 'listChanges') },
  { method: 'HEAD', path: '/containers/{id}/archive', handle: lazy(copy, 'statPath') },
  { method: 'GET', path: '/containers/{id}/archive', handle: lazy(copy, 'copyOut') },
  { method: 'PUT', path: '/containers/{id}/archive', handle: lazy(copy, 'copyIn') },
  { method: 'GET', path: '/containers/{id}/export', handle: lazy(copy, 'exportFiles') },
  { method: 'POST', path: '/containers/{id}/exec', handle: lazy(exec, 'createExec') },
  { method: 'POST', path: '/exec/{id}/start', handle: lazy(exec, 'startExec'), canUpgrade: true },
  { method: 'GET', path: '/exec/{id}/json', handle: lazy(exec, 'inspectExec') },
  { method: 'POST', path: '/exec/{id}/resize', handle: lazy(exec, 'resizeExec') },
  { method: 'DELETE', path: '/containers/{id}', handle: lazy(containers, 'removeContainer') },

  { method: 'GET', path: '/volumes', handle: lazy(volumes, 'listVolumes') },
  { method: 'POST', path: '/volumes/create', handle: lazy(volumes, 'createVolume') },
  { method: 'POST', path: '/volumes/prune', handle: lazy(volumes, 'pruneVolumes') },
  { method: 'GET', path: '/volumes/{name*}', handle: lazy(volumes, 'inspectVolume') },
  { method: 'DELETE', path: '/volumes/{name}', handle: lazy(volumes, 'removeVolume') },
  { method: 'GET', path: '/networks', handle: lazy(networks, 'listNetworks') },
  { method: 'GET', path: '/networks/{id*}', handle: lazy(networks, 'inspectNetwork') },
  { method: 'POST', path: '/networks/prune', handle: lazy(networks, 'pruneNetworks') },
  { method: 'POST', path: '/networks/create', handle: lazy(networks, 'createNetwork') },
  { method: 'DELETE', path: '/networks/{id}', handle: lazy(networks, 'removeNetwork') },
  { method: 'POST', path: '/networks/{id}/connect', handle: lazy(networks, 'connectNetwork') },
  {
    method: 'POST',
    path: '/networks/{id}/disconnect',
    handle: lazy(networks, 'disconnectNetwork'),
  },

  { method: 'GET', path: '/plugins', handle: async (call) => sendJson(call, 200, []) },
  { method: 'GET', path: '/plugins/{name*}/json', handle: inspectPlugin },

  { method: 'GET', path: '/images/json', handle: lazy(images, 'listImages') },
  { method: 'POST', path: '/images/create', handle: lazy(images, 'createImage') },
  { method: 'POST', path: '/images/load', handle: lazy(images, 'loadImages') },
  { method: 'POST', path: '/images/prune', handle: lazy(images, 'pruneImages') },
  { method: 'GET', path: '/images/get', handle: lazy(images, 'saveImages') },
  { method: 'GET', path: '/images/search', handle: missing('searching a registry') },
  { method: 'GET', path: '/images/{name*}/json', handle: lazy(images, 'inspectImage') },
  { method: 'GET', path: '/images/{name*}/history', handle: lazy(images, 'imageHistory') },
  { method: 'GET', path: '/images/{name*}/get', handle: lazy(images, 'saveImages') },
  { method: 'POST', path: '/images/{name*}/tag', handle: lazy(images, 'tagImage') },
  { method: 'POST', path: '/images/{name*}/push', handle: missing('pushing images') },
  { method: 'DELETE', path: '/images/{name*}', handle: lazy(images, 'removeImage') },
  { method: 'GET', path: '/distribution/{name*}/json', handle: lazy(images, 'lookUpImage') },
  { method: 'POST', path: '/build', handle: missing('building images', loadInstead) },
  { method: 'POST', path: '/build/prune', handle: lazy(images, 'pruneBuilds') },
  { method: 'POST', path: '/session', handle: missing('building images', loadInstead) },
  {
    method: 'POST',
    path: '/commit',
    handle: missing('creating an image from a container', loadInstead),
  },
]

/** Finds the route for a request. `path` must not include the version prefix or the query. */
export const findEngineRoute: Router<Shared> = createRouter(engineRoutes)

/**
 * Always throws `not-found`, because the built-in engine has no plugins. The route exists because
 * `docker inspect` looks for a plugin when a name matches no other object.
 */
async function inspectPlugin(call: EngineRequestContext): Promise<void> {
  throw new CodedError('not-found', `plugin "${param(call)}" not found`)
}

function missing(what: string, instead = 'use a machine with Docker'): Route<Shared>['handle'] {
  return async () => {
    throw new CodedError(
      'not-supported',
      `${what} is not supported by the built-in runtime: ${instead}`,
    )
  }
}
