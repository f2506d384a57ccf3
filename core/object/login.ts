// A Login holds the cluster-wide credentials for one registry. They are used for services that have
// no credentials of their own. The managers send the password only to nodes that have a task with
// an image from that registry.

import type { LoginId } from '../base/id.ts'
import type { Meta } from './meta.ts'

export interface Login extends Meta<LoginId> {
  readonly kind: 'login'
  /**
   * The registry as it appears in image names, such as "docker.io" or "reg.example:5000". It is
   * also the object's ID.
   */
  readonly registry: string
  /** The user name, for display. It is '' if the credentials are a token. */
  readonly user: string
  /** The X-Registry-Auth header that is sent to the engine with a pull. */
  readonly auth: string
}
