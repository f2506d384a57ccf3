// An author is the person or policy behind a change. The leader authorizes each command by its
// author, and the audit trail records the author.

import type { CredentialId, NodeId } from '../../base/id.ts'

export type Author =
  /** A client of a manager's local socket, which is allowed to do everything. */
  | { readonly type: 'socket'; readonly nodeId: NodeId }
  /** The holder of an access key, connected from `address`. A session of the web UI has no access to hosts. */
  | {
      readonly type: 'key'
      readonly id: CredentialId
      readonly address: string
      readonly isWebSession?: true
    }
  /** The leader, when it updates a service that follows an image tag. */
  | { readonly type: 'image-policy'; readonly nodeId: NodeId }
  /** The deployment of a followed stack, which has the role `deploy` while its attempt is current. */
  | {
      readonly type: 'source'
      readonly nodeId: NodeId
      readonly stack: string
      readonly attempt: number
    }

export const accessRoles = ['read', 'deploy', 'admin'] as const

export type AccessRole = (typeof accessRoles)[number]

/** What an author may do. A deploy key is limited to one stack. */
export type Rights =
  | { readonly role: 'read' | 'admin' }
  | { readonly role: 'deploy'; readonly stack: string }
