// Recognizes the deployments of Docker's CLI and of released clients. Such a client lists the stack's
// services, and then creates or updates each service of its files on the same connection. The leader
// can thus tell a service that has left the files from one that shares its data on purpose
// (core/command/volume/second-writers.ts).

import { namespaceLabel } from '../../core/object/name-scope.ts'
import type { Service, ServiceSpec } from '../../core/object/service.ts'
import type { ClusterRequestContext } from './cluster-context.ts'

const listings = new WeakMap<object, { readonly stack: string; readonly index: number }>()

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
