// A Stack object holds what the cluster knows about a stack apart from its services. It exists only
// for a stack that has grants, a deploy key or a source.

import type { StackId } from '../../base/id.ts'
import type { Meta } from '../meta.ts'
import type { StackSource } from './stack-source.ts'

export interface Stack extends Meta<StackId> {
  readonly kind: 'stack'
  /** The stack's unique name, which is also the object's ID. */
  readonly name: string
  /** What the stack may use outside itself, such as "port:8080/tcp". The list is sorted. */
  readonly grants: readonly string[]
  readonly source?: StackSource
}
