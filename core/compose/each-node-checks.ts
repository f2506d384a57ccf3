// Finds the settings that contradict x-skep-each-node, or that make the nodes share traffic or data.

import { eachNodeKey, hasNodeScope, scopeLabel } from '../object/node-scope.ts'
import { isRemoteVolume } from '../object/volume/volume.ts'
import { constraintFault } from '../spec/constraint.ts'
import type { ComposeFile, ComposeService } from './compose-file.ts'
import { runsOnEachNode } from './each-node.ts'
import { type DocumentPath, type Finding, formatPlace } from './place.ts'
import { mayBeLan } from './service/lan.ts'
import { stackNetworks } from './stack.ts'

export function* findEachNodeProblems(file: ComposeFile): Generator<Finding> {
  if (!runsOnEachNode(file)) return
  const value = file[eachNodeKey]
  for (const [index, text] of (typeof value === 'object' ? value : []).entries()) {
    const fault = constraintFault(text)
    if (fault === undefined) continue
    const message = `${JSON.stringify(text)} is not a constraint such as node.labels.kind==shop: ${fault}`
    yield finding([eachNodeKey, index], message)
  }
  for (const [key, service] of Object.entries(file.services))
    yield* findServiceProblems(file, service, ['services', key])
}

function* findServiceProblems(
  file: ComposeFile,
  service: ComposeService,
  place: DocumentPath,
): Generator<Finding> {
  const { deploy = {}, scale, networks = {} } = service
  const { replicas = scale ?? 1, labels = {} } = deploy
  if (replicas !== 1) {
    const field = deploy.replicas === undefined ? ['scale'] : ['deploy', 'replicas']
    const remedy =
      replicas === 0 ? 'to leave the service out, give it a profile' : 'remove this setting'
    yield finding(
      [...place, ...field],
      `${eachNodeKey} runs 1 replica on each node, not ${replicas}: ${remedy}`,
    )
  }
  if (labels[scopeLabel] !== undefined && !hasNodeScope(labels)) {
    yield finding(
      [...place, 'deploy', 'labels'],
      `${scopeLabel}=${labels[scopeLabel]} conflicts with ${eachNodeKey}, which keeps requests on their node: remove the label, or move the service to another stack`,
    )
  }
  for (const [network, options] of Object.entries(networks)) {
    for (const field of ['ipv4_address', 'ipv6_address'] as const) {
      if (!options?.[field] || mayBeLan(file, network)) continue
      yield finding(
        [...place, 'networks', network, field],
        `${options[field]} can belong to only one task, but ${eachNodeKey} runs a task on each node: remove the address, and connect to the service by its name`,
      )
    }
  }
}

/** Names the networks and volumes that the file makes the nodes share. */
export function sharingWarnings(file: ComposeFile): readonly Finding[] {
  if (!runsOnEachNode(file)) return []
  const networks = stackNetworks('', file)
    .own.filter(({ body }) => body['Driver'] === 'overlay')
    .map(({ key }) =>
      finding(['networks', key, 'driver'], sharedNetworkText(key, 'remove the driver')),
    )
  const volumes = Object.entries(file.volumes ?? {})
    .filter(([, { driver = 'local', driver_opts: options = {} }]) =>
      isRemoteVolume({ driver, options }),
    )
    .map(([key]) =>
      finding(
        ['volumes', key],
        `All nodes that reach the same file server share the data of volume ${key}. To give each node its own data, remove the driver and its options.`,
      ),
    )
  return [...networks, ...volumes]
}

export function sharedNetworkText(name: string, remedy: string): string {
  return `Network ${name} is an overlay that all nodes share, so requests on it can reach other nodes. To keep them on their node, ${remedy}.`
}

function finding(place: DocumentPath, text: string): Finding {
  return { place, message: `${formatPlace(place)}: ${text}` }
}
