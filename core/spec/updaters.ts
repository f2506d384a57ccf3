// Recognizes programs that update the images of containers, and points to Skep's own image updates.

import type { ServiceSpec } from '../object/service.ts'
import { parseImage } from './image.ts'

/** Matches the last part of an image's name, so that forks and mirrors are recognized too. */
const updaterNames =
  /(^|[-_])(watchtower|ouroboros|shepherd|gantry|wud|whats-up-docker|diun|dockcheck|dockupdater|dockwatch|tugtainer|drydock|swarm-updater)($|[-_])/

export function updaterWarnings({ name, task }: ServiceSpec): readonly string[] {
  const { image, env = [], args = [], mounts = [] } = task.container
  const program = updaterNames.exec(parseImage(image)?.path.split('/').at(-1) ?? '')?.[2]
  if (program === undefined) return []
  // Unrelated programs have the same names, but do not connect to a container engine.
  const hasEngine =
    mounts.some(({ target }) => /(docker\.sock|^(\/var)?\/run\/?)$/.test(target)) ||
    [...env, ...args].some((text) => /^(DOCKER_(HOST|SOCKETS)=|WUD_WATCHER_)|:237[56]$/.test(text))
  if (!hasEngine) return []
  return [
    `Service ${name} runs the image updater ${program}. Updaters that recreate containers cannot update services, and Skep has its own image updates with health checks and rollbacks. To use them, remove this service, and add the label skep.update=tag to each service that should follow its tag (see docs/automatic-updates.md).`,
  ]
}
