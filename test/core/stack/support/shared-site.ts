// Gives the stack "shop" a deploy key, and neighbours that the key must not reach.

import { present } from '../../../../core/base/assert.ts'
import { asId } from '../../../../core/base/id.ts'
import type { Author } from '../../../../core/object/access/author.ts'
import type { Labels } from '../../../../core/object/meta.ts'
import { namespaceLabel } from '../../../../core/object/name-scope.ts'
import type { NetworkSpec } from '../../../../core/object/network.ts'
import {
  type RevisionFile,
  revisionOf,
  type StackContent,
} from '../../../../core/object/stack-revision.ts'
import { by, networkSpec, secretSpec, serviceSpec, socket } from '../../command/access/support.ts'
import { type Entry, Site, stack } from './site.ts'

export const ownLabels: Labels = { [namespaceLabel]: stack }
export const privileged: Entry = { labels: { 'skep.privileged': 'true' } }

/** Returns a network that has the stack's label, whatever its name is. */
export function labelledNetwork(name: string, subnet?: string): NetworkSpec {
  return { ...networkSpec(name, subnet), labels: ownLabels }
}

export class SharedSite extends Site {
  readonly author: Author = this.createKey()

  constructor() {
    super()
    const { cluster } = this
    for (const spec of [secretSpec('bank_file'), secretSpec('shop_file')]) {
      cluster.submit({ type: 'secret.create', spec })
      cluster.submit({ type: 'config.create', spec })
    }
    // No plan can replace this network, because another stack uses it.
    const { id = '' } = cluster.submit({ type: 'network.create', spec: networkSpec('shop_shared') })
    const task = { networks: [{ target: asId<never>(id) }] }
    cluster.submit({ type: 'service.create', spec: serviceSpec('bank_web', { task }) })
  }

  file(kind: RevisionFile['kind'], name: string): RevisionFile {
    const { id, spec } = present(this.cluster.view.named(kind, name), name)
    return { kind, id, name, labels: spec.labels }
  }

  /** Adds networks and files to the current revision without any check, as Skep 0.3.0 stored them. */
  storeUnchecked(content: Partial<Pick<StackContent, 'networks' | 'files'>>): this {
    const [id = ''] = revisionOf(this.history, this.history.current)?.parts ?? []
    Object.assign(present(this.cluster.view.get('stack', id)?.part, 'the part'), content)
    return this
  }

  removeKey(): void {
    const { author } = this
    if (author.type === 'key')
      this.cluster.submit(by(socket, { type: 'key.remove', id: author.id }))
  }

  /** Lets an administrator add labels to a config. */
  relabel(name: string, labels: Labels): void {
    const { id, version, spec: old } = present(this.cluster.view.named('config', name), name)
    const spec = { ...old, labels: { ...old.labels, ...labels } }
    this.cluster.submit(by(socket, { type: 'config.update', id, version, spec }))
  }
}
