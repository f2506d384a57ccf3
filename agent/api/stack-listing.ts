// Recognizes the deployments of Docker's CLI and of released clients. Such a client lists the stack's
// services, and then creates or updates each service of its files on the same connection. The leader
// can thus tell a service that has left the files from one that shares its data on purpose
// (core/command/volume/second-writers.ts). With --prune, the client first removes such a service, so
// the connection also shows which protections a renamed service had.

import { namespaceLabel } from '../../core/object/name-scope.ts'
import type { Service, ServiceSpec } from '../../core/object/service.ts'
import { isSameProgram } from '../../core/spec/writers.ts'
import { storedWarnings } from '../../core/stack/proposal.ts'
import { lostProtections } from '../../core/stack/succession.ts'
import { servicesOfStack } from '../../core/store/stack-history.ts'
import type { View } from '../../core/store/view.ts'
import type { ClusterRequestContext } from './cluster-context.ts'

const listings = new WeakMap<object, { readonly stack: string; readonly index: number }>()

const removals = new WeakMap<object, readonly ServiceSpec[]>()
/** A dashboard may keep its connection for months. */
const removalsMax = 100

/** Remembers the result of GET /services for the connection, if the request asked for one stack. */
export function noteListing(call: ClusterRequestContext, services: readonly Service[]): void {
  const stack = services[0]?.spec.labels[namespaceLabel]
  const { socket } = call.request
  if (stack === undefined || !call.query.get('filters')?.includes(`${namespaceLabel}=`))
    listings.delete(socket)
  else
    listings.set(socket, {
      stack,
      index: Math.max(...services.map(({ specVersion }) => specVersion)),
    })
}

/** Returns the stack's highest spec version at the start of the deployment that sends this spec. */
export function listedIndexOf(
  { request }: ClusterRequestContext,
  { labels }: ServiceSpec,
): number | undefined {
  // A client that follows a plan has made this check itself, and skips unchanged services.
  const listing = request.headers['x-skep-planned'] ? undefined : listings.get(request.socket)
  return listing?.stack === labels[namespaceLabel] ? listing?.index : undefined
}

/** Returns the services that a new one may replace: they run its program, and the deployment has not sent them. */
export function formerNamesOf(
  call: ClusterRequestContext,
  view: View,
  spec: ServiceSpec,
): readonly string[] {
  const index = listedIndexOf(call, spec)
  if (index === undefined) return []
  return servicesOfStack(view, spec.labels[namespaceLabel] ?? '')
    .filter((each) => each.specVersion <= index && isSameProgram(each.spec, spec))
    .map((each) => each.spec.name)
}

export function noteRemoval(
  { request: { socket } }: ClusterRequestContext,
  { spec }: Service,
): void {
  if (listings.get(socket)?.stack !== (spec.labels[namespaceLabel] ?? '')) return
  removals.set(socket, [...(removals.get(socket) ?? []), spec].slice(-removalsMax))
}

/** Names the protections that the spec lacks, although the services that it replaces had them. */
export function lossesOf({ request }: ClusterRequestContext, spec: ServiceSpec): readonly string[] {
  const removed = request.headers['x-skep-planned'] ? [] : (removals.get(request.socket) ?? [])
  const stack = spec.labels[namespaceLabel]
  return storedWarnings(
    lostProtections(
      removed.filter(({ labels }) => labels[namespaceLabel] === stack),
      spec,
    ),
  )
}
