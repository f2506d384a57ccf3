// A fleet whose services take variables from the labels of the boxes.

import { present } from '../../../../core/base/assert.ts'
import type { Labels } from '../../../../core/object/meta.ts'
import { reportedFeatures } from '../../../../core/schedule/features.ts'
import { expandContainer } from '../../../../core/template/expand.ts'
import { Fleet } from './fleet.ts'
import type { Entry } from './site.ts'

export const host = { hostname: 'box', platform: { architecture: 'x86_64', os: 'linux' } }

export function withEnv(entry: Entry, variables = 'SHOP=site'): Entry {
  return { ...entry, labels: { ...entry.labels, 'skep.node-env': variables } }
}

export class LabelledFleet extends Fleet {
  constructor(boxes: Readonly<Record<string, Labels>>) {
    super(...Object.keys(boxes))
    this.cluster.plugins = reportedFeatures('docker')
    this.repair(...this.boxes)
    for (const [box, labels] of Object.entries(boxes)) this.label(box, labels)
  }

  /** Replaces the labels of a box, and returns the warnings. */
  label(box: string, labels: Labels): readonly string[] {
    const { id, version, spec } = present(this.cluster.view.get('node', box), box)
    return this.cluster.submit({ type: 'node.update', id, version, spec: { ...spec, labels } })
      .warnings
  }

  /** Returns the tasks whose containers run on a box. */
  tasksOn(box: string) {
    return [...this.cluster.worker(box).containers.values()]
      .filter(({ state }) => state === 'running')
      .map(({ task }) => task)
  }

  /** Returns the variables of the running containers of each box. */
  env(): readonly string[] {
    return this.boxes.map((box) =>
      this.tasksOn(box)
        .flatMap((task) => expandContainer(task, host).env ?? [])
        .join(),
    )
  }
}
