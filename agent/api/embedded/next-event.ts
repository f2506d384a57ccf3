// Waiting for what happens to a container, for as long as the client waits.

import type { Container, ContainerEvent, Containers } from '../../containers/runtime/containers.ts'

/** The container at the next event that is meant; undefined when the signal comes first. */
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
    // One that has gone already says so no more.
    if (signal.aborted) leave()
    else signal.addEventListener('abort', leave, { once: true })
  })
}
