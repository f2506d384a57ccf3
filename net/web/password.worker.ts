// The entry point of the thread that hashes passwords for basic-auth.ts. It responds to each
// message with true or false.

import { parentPort } from 'node:worker_threads'
import { present } from '../../core/base/assert.ts'
import type { PasswordHash } from '../../core/object/domains/password-hash.ts'
import { matchesHash } from './password-match.ts'

export interface PasswordQuestion {
  readonly password: string
  readonly hash: PasswordHash
}

const port = present(parentPort, 'the port to the web proxy')
port.on('message', ({ password, hash }: PasswordQuestion) => {
  port.postMessage(matchesHash(password, hash))
})
