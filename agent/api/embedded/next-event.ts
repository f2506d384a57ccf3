// Waits for a container event on behalf of a client.

import type { Container, ContainerEvent, Containers } from '../../containers/runtime/containers.ts'

/**
 * Waits for the next event that satisfies `isMeant` and returns its container. Returns undefined if
 * the signal aborts first.
 */
export function nextEvent(
  containers: Pick<Containers, 'listen'>,
  isMeant: (event: ContainerEvent) => boolean,
  signal: AbortSignal,
): Promise<Container | undefined> {
  return new Promise((resolve) => {
    const finish = (container: Container | undefined): void => {
      stop()
      signal.removeEventListener('abort', leave)
      resolve(container)
    }
    const leave = (): void => finish(undefined)
    const stop = containers.listen((event) => {
      if (isMeant(event)) finish(event.container)
    })
    // An AbortSignal that is already aborted does not fire the `abort` event again, so check for
    // that case here.
    if (signal.aborted) leave()
    else signal.addEventListener('abort', leave, { once: true })
  })
}
