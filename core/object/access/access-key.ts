// An access key is a credential that lets a client use the API over the cluster port. It shares its
// kind with named join tokens, so every lookup of a credential must check the type.

import type { CredentialId } from '../../base/id.ts'
import type { Meta } from '../meta.ts'
import type { Rights } from './author.ts'

export interface AccessKey extends Meta<CredentialId> {
  readonly kind: 'credential'
  readonly type: 'key'
  readonly name: string
  readonly rights: Rights
  /** The SHA-256 digest of the secret, in hexadecimal. */
  readonly secretHash: string
  readonly expiresAtMs?: number
  /** A removed key is hidden, and is kept only to explain to its holders why they are rejected. */
  readonly ended?: 'revoked' | 'removed'
}

export type KeyState = 'active' | 'expired' | 'revoked' | 'removed'

export type AccessCommand =
  | {
      readonly type: 'key.create'
      readonly name: string
      readonly rights: Rights
      readonly secretHash: string
      /** The duration after which the key expires. If absent, it never expires. */
      readonly lifetimeMs?: number
      /** Must be true for a deploy key if any of the stack's grants gives access to the nodes. */
      readonly isHostAccessAllowed?: boolean
    }
  | { readonly type: 'key.remove'; readonly id: CredentialId }
  | { readonly type: 'audit.start' }
  | { readonly type: 'stack.allow'; readonly stack: string; readonly grants: readonly string[] }
  | { readonly type: 'stack.deny'; readonly stack: string; readonly grants: readonly string[] }

export function stateOfKey(key: AccessKey, nowMs: number): KeyState {
  return key.ended ?? (nowMs >= (key.expiresAtMs ?? Infinity) ? 'expired' : 'active')
}
