// Lists the routes of the built-in engine, which serves the container and image part of Docker's
// API on nodes without Docker. Unsupported routes are listed too, and respond with 501.

import { CodedError } from '../../../core/base/error.ts'
import { param, sendJson } from '../http/request-context.ts'
import { createRouter, type Route, type Router } from '../http/router.ts'
import { attachContainer } from './attach.ts'
import { listChanges } from './container-changes.ts'
import { listContainers } from './container-list.ts'
import { containerLogs } from './container-logs.ts'
import { containerStats, topContainer } from './container-stats.ts'
import {
  createContainer,
  freezeContainer,
  inspectContainer,
  killContainer,
  pruneContainers,
  removeContainer,
  renameContainer,
  resizeContainer,
  restartContainer,
  startContainer,
  stopContainer,
  updateContainer,
  waitContainer,
} from './containers.ts'
import { copyIn, copyOut, exportFiles, statPath } from './copy.ts'
import { diskUse } from './disk-use.ts'
import { streamEvents } from './event-history.ts'
import { createExec, inspectExec, resizeExec, startExec } from './exec.ts'
import {
  createImage,
  imageHistory,
  inspectImage,
  listImages,
  loadImages,
  logIn,
  lookUpImage,
  pruneBuilds,
  pruneImages,
  removeImage,
  saveImages,
  tagImage,
} from './images.ts'
import {
  connectNetwork,
  createNetwork,
  disconnectNetwork,
  inspectNetwork,
  listNetworks,
  pruneNetworks,
  removeNetwork,
} from './networks.ts'
import type { EngineParts, EngineRequestContext } from './request-context.ts'
import { info, ping, version } from './system.ts'
import { createVolume, inspectVolume, listVolumes, pruneVolumes, removeVolume } from './volumes.ts'

const loadInstead = 'use a machine with Docker, and transfer the image with save and load'

type Shared = { readonly parts: EngineParts }

/**
 * The routes, in the order in which they are matched. All inspect routes accept slashes in names.
 * The reason is that `docker inspect` tries the same name on every object type, and that name may
 * be an image name with slashes.
 */
export const engineRoutes: readonly Route<Shared>[] = [
  { method: 'GET', path: '/_ping', handle: ping },
  { method: 'HEAD', path: '/_ping', handle: ping },
  { method: 'GET', path: '/version', handle: version },
  { method: 'GET', path: '/info', handle: info },
  { method: 'GET', path: '/events', handle: streamEvents },
  { method: 'GET', path: '/system/df', handle: diskUse },
  { method: 'POST', path: '/auth', handle: logIn },

  { method: 'GET', path: '/containers/json', handle: listContainers },
  { method: 'POST', path: '/containers/create', handle: createContainer },
  { method: 'POST', path: '/containers/prune', handle: pruneContainers },
  { method: 'GET', path: '/containers/{id*}/json', handle: inspectContainer },
  { method: 'POST', path: '/containers/{id}/start', handle: startContainer },
  { method: 'POST', path: '/containers/{id}/stop', handle: stopContainer },
  { method: 'POST', path: '/containers/{id}/restart', handle: restartContainer },
  { method: 'POST', path: '/containers/{id}/kill', handle: killContainer },
  { method: 'POST', path: '/containers/{id}/update', handle: updateContainer },
  { method: 'POST', path: '/containers/{id}/pause', handle: freezeContainer(true) },
  { method: 'POST', path: '/containers/{id}/unpause', handle: freezeContainer(false) },
  { method: 'POST', path: '/containers/{id}/rename', handle: renameContainer },
  { method: 'POST', path: '/containers/{id}/resize', handle: resizeContainer },
  { method: 'POST', path: '/containers/{id}/wait', handle: waitContainer },
  {
    method: 'POST',
    path: '/containers/{id}/attach',
    handle: attachContainer,
    canUpgrade: true,
  },
  { method: 'GET', path: '/containers/{id}/logs', handle: containerLogs },
  { method: 'GET', path: '/containers/{id}/top', handle: topContainer },
  { method: 'GET', path: '/containers/{id}/stats', handle: containerStats },
  { method: 'GET', path: '/containers/{id}/changes', handle: listChanges },
  { method: 'HEAD', path: '/containers/{id}/archive', handle: statPath },
  { method: 'GET', path: '/containers/{id}/archive', handle: copyOut },
  { method: 'PUT', path: '/containers/{id}/archive', handle: copyIn },
  { method: 'GET', path: '/containers/{id}/export', handle: exportFiles },
  { method: 'POST', path: '/containers/{id}/exec', handle: createExec },
  { method: 'POST', path: '/exec/{id}/start', handle: startExec, canUpgrade: true },
  { method: 'GET', path: '/exec/{id}/json', handle: inspectExec },
  { method: 'POST', path: '/exec/{id}/resize', handle: resizeExec },
  { method: 'DELETE', path: '/containers/{id}', handle: removeContainer },

  { method: 'GET', path: '/volumes', handle: listVolumes },
  { method: 'POST', path: '/volumes/create', handle: createVolume },
  { method: 'POST', path: '/volumes/prune', handle: pruneVolumes },
  { method: 'GET', path: '/volumes/{name*}', handle: inspectVolume },
  { method: 'DELETE', path: '/volumes/{name}', handle: removeVolume },
  { method: 'GET', path: '/networks', handle: listNetworks },
  { method: 'GET', path: '/networks/{id*}', handle: inspectNetwork },
  { method: 'POST', path: '/networks/prune', handle: pruneNetworks },
  { method: 'POST', path: '/networks/create', handle: createNetwork },
  { method: 'DELETE', path: '/networks/{id}', handle: removeNetwork },
  { method: 'POST', path: '/networks/{id}/connect', handle: connectNetwork },
  { method: 'POST', path: '/networks/{id}/disconnect', handle: disconnectNetwork },

  { method: 'GET', path: '/plugins', handle: async (call) => sendJson(call, 200, []) },
  { method: 'GET', path: '/plugins/{name*}/json', handle: inspectPlugin },

  { method: 'GET', path: '/images/json', handle: listImages },
  { method: 'POST', path: '/images/create', handle: createImage },
  { method: 'POST', path: '/images/load', handle: loadImages },
  { method: 'POST', path: '/images/prune', handle: pruneImages },
  { method: 'GET', path: '/images/get', handle: saveImages },
  { method: 'GET', path: '/images/search', handle: missing('searching a registry') },
  { method: 'GET', path: '/images/{name*}/json', handle: inspectImage },
  { method: 'GET', path: '/images/{name*}/history', handle: imageHistory },
  { method: 'GET', path: '/images/{name*}/get', handle: saveImages },
  { method: 'POST', path: '/images/{name*}/tag', handle: tagImage },
  { method: 'POST', path: '/images/{name*}/push', handle: missing('pushing images') },
  { method: 'DELETE', path: '/images/{name*}', handle: removeImage },
  { method: 'GET', path: '/distribution/{name*}/json', handle: lookUpImage },
  { method: 'POST', path: '/build', handle: missing('building images', loadInstead) },
  { method: 'POST', path: '/build/prune', handle: pruneBuilds },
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
