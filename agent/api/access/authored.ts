// Attaches an author to the commands that the API submits, so that the leader can authorize each
// change and record it in the audit trail.

import type { ControlApi } from '../backend.ts'

/** Returns the backend for the clients of the local socket. */
export function socketBackend(backend: ControlApi): ControlApi {
  return withOverrides(backend, {
    submit: async (command) => {
      const { isManager, nodeId } = backend.state()
      if (!isManager || nodeId === undefined) return backend.submit(command)
      // A worker never loads the rules for authorization.
      const { withAuthor } = await import('../../../core/command/access/authored.ts')
      return backend.submit(withAuthor(backend.stale().view, { type: 'socket', nodeId }, command))
    },
  })
}

/** Returns a backend that passes every call on to `backend`, except for the replaced members. */
export function withOverrides(backend: ControlApi, overrides: Partial<ControlApi>): ControlApi {
  return new Proxy(backend, {
    get: (target, name) => {
      const member: unknown = Reflect.get(overrides, name) ?? Reflect.get(target, name)
      // The methods of the daemon's backend use private fields, which a proxy does not have.
      return typeof member === 'function' ? member.bind(target) : member
    },
  })
}
