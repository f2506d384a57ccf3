// Warns about the labels in a Compose file that are meant for Skep and never reach the cluster. The
// plan of a deployment warns about the labels that do (core/spec/ignored-labels.ts).

import { record, texts } from '../base/loose-json.ts'
import { labelWarnings, type PlacedLabels } from '../spec/ignored-labels.ts'
import type { ComposeFile } from './compose-file.ts'
import type { DocumentPath, Finding } from './place.ts'
import { stackNetworks } from './stack.ts'

export function unsentLabelWarnings(file: ComposeFile, stack: string): readonly Finding[] {
  return [...unsentLabels(file, stack)].flatMap(([place, labels]) =>
    labelWarnings(labels).map((message) => ({ place: [...place, 'labels'], message })),
  )
}

type Unsent = Generator<readonly [DocumentPath, PlacedLabels], void, undefined>

function* unsentLabels(file: ComposeFile, stack: string): Unsent {
  const mounted = new Set<string>()
  for (const [key, { build, volumes = [] }] of Object.entries(file.services)) {
    const owner = `the image of service ${key}`
    const ofImage = texts(record(build)['labels'])
    yield [['services', key, 'build'], { place: 'image', owner, labels: ofImage }]
    for (const [index, { type = 'volume', source = '', target, volume }] of volumes.entries()) {
      if (type === 'volume') mounted.add(source)
      // Compose's rules give an anonymous volume a name.
      const isNamed = type === 'volume' && (source !== '' || file.rules === 'compose')
      if (isNamed && file.volumes?.[source]?.external !== true) continue
      yield [
        ['services', key, 'volumes', index, 'volume'],
        {
          place: 'volume',
          owner: `volume ${source || target} of service ${key}`,
          labels: volume?.labels ?? {},
          obstacleOf: () =>
            isNamed ? undefined : 'only a named volume can have copies and backups',
        },
      ]
    }
  }
  for (const [key, { labels = {} }] of Object.entries(file.volumes ?? {})) {
    if (mounted.has(key)) continue
    const obstacleOf = (): string => 'no service mounts the volume'
    yield [['volumes', key], { place: 'volume', owner: `volume ${key}`, labels, obstacleOf }]
  }
  const created = new Set(stackNetworks(stack, file).own.map(({ key }) => key))
  for (const [key, { labels = {} }] of Object.entries(file.networks ?? {})) {
    if (created.has(key)) continue
    yield [['networks', key], { place: 'network', owner: `network ${key}`, labels }]
  }
  for (const place of ['secret', 'config'] as const) {
    for (const [key, { external, labels = {} }] of Object.entries(file[`${place}s`] ?? {})) {
      if (external !== true) continue
      const obstacleOf = (): string =>
        `a deployment does not change an external ${place}, so pass the label to "agent ${place} create"`
      yield [[`${place}s`, key], { place, owner: `${place} ${key}`, labels, obstacleOf }]
    }
  }
}
