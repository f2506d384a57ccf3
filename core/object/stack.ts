// A Stack object holds what the cluster knows about a stack apart from its services. It is created
// with the stack's first grant, deploy key or source, and is never removed. Further objects of this
// kind hold the stack's revisions (core/store/stack-history.ts).

import type { StackId } from '../base/id.ts'
import type { Annotations, Labels, Meta } from './meta.ts'
import { namespaceLabel } from './name-scope.ts'
import type { StackContent, StackHistory } from './stack-revision.ts'
import type { StackSource } from './stack-source.ts'

export interface Stack extends Meta<StackId> {
  readonly kind: 'stack'
  /** The stack's unique name, which is also the ID of the object with its grants and its source. */
  readonly name: string
  /** What the stack may use outside itself, such as "port:8080/tcp". The list is sorted. */
  readonly grants: readonly string[]
  readonly source?: StackSource
  readonly history?: StackHistory
  readonly part?: StackContent
}

/** Reports whether a service, network, secret or config has both the stack's label and its prefix. */
export function belongsTo({ name, labels }: Annotations, stack: string): boolean {
  return labels[namespaceLabel] === stack && name.startsWith(`${stack}_`)
}

/**
 * The service label that records the rules of a stack, as `RULES` or `RULES:REVISION`. The name does
 * not start with "skep.", because older leaders reject such labels if they do not know them.
 */
export const rulesLabel = 'io.skep.stack.rules'

/** Reports whether the service with these labels follows Compose's rules. */
export function hasComposeRules(labels: Labels): boolean {
  return /^compose(:|$)/.test(labels[rulesLabel] ?? '')
}

/**
 * The service label that records the edition of a stack under Compose's rules. A new stack gets the
 * newest edition and keeps it, so that new defaults never change or restart a deployed stack.
 */
export const editionLabel = 'io.skep.stack.edition'

/**
 * The service label that holds the image as written in the Compose file, before it was pinned to a
 * digest.
 */
export const imageLabel = 'com.docker.stack.image'

/**
 * The container label with the ID of an image that was pushed by hand under a service's default name.
 * That name never changes, so older managers need the label to replace the tasks.
 */
export const imageIdLabel = 'io.skep.stack.image-id'
