// Warns before a prune deletes an image that a service needs and that no registry can supply again.
// The built-in runtime spares such images on a manager, but Docker does not know Skep's services.

import { formatNames } from '../../../core/status/wording.ts'
import type { ImageJson, ServiceJson } from '../api-json.ts'
import type { CommandContext } from '../command.ts'
import { writeWarning } from '../messages.ts'
import { withDefaultTag } from './image-names.ts'

/** Throws on a worker, which cannot list the services. */
export async function warnOfNeededImages({ api, io }: CommandContext): Promise<void> {
  const info = await api.get<{ readonly DefaultRuntime?: string }>('/info')
  if (info.DefaultRuntime === 'skep') return
  const services = await api.get<readonly ServiceJson[]>('/services')
  const needed = new Set(
    services
      .flatMap(({ Spec, PreviousSpec }) => [Spec, PreviousSpec])
      .map((spec) => withDefaultTag(spec?.TaskTemplate?.ContainerSpec?.Image ?? '')),
  )
  const containers = await api.get<readonly { readonly ImageID: string }[]>('/containers/json', {
    query: { all: '1' },
  })
  const used = new Set(containers.map(({ ImageID }) => ImageID))
  const names = (await api.get<readonly ImageJson[]>('/images/json')).flatMap(
    ({ Id, RepoTags, RepoDigests }) =>
      (used.has(Id) ? [] : (RepoTags ?? [])).filter(
        (name) => needed.has(name) && (name.startsWith('localhost/') || !RepoDigests?.length),
      ),
  )
  if (names.length === 0) return
  writeWarning(
    io,
    `The prune can delete ${formatNames(names)}, which services need to start or roll back, and which came from no registry. Save them with "agent image save", or omit --all.`,
  )
}
