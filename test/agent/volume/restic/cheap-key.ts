// Makes a repository quick to open. Every opening runs scrypt with the cost that the key file names,
// and the usual cost takes longer than the rest of a small backup.

import { scryptSync } from 'node:crypto'
import { readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { decrypt, encrypt, idOf, readKeyFile } from '../../../../agent/volume/restic/keys.ts'
import { present } from '../../../../core/base/assert.ts'

const cheapCost = { N: 2, r: 1, p: 1 }

/** Encrypts each key file again with the lowest cost. The password and the master key stay. */
export function cheapenKeys(repository: string, password: string): void {
  for (const name of readdirSync(`${repository}/keys`)) {
    const json = JSON.parse(readFileSync(`${repository}/keys/${name}`, 'utf8'))
    const { N, r, p, salt, data } = readKeyFile(json)
    if (N === cheapCost.N) continue
    const userKey = scryptSync(password, salt, 64, { N, r, p, maxmem: 256 * N * r })
    const master = present(decrypt(userKey, data), 'the master key')
    const sealed = encrypt(scryptSync(password, salt, 64, cheapCost), master)
    const file = Buffer.from(
      JSON.stringify({ ...json, ...cheapCost, data: sealed.toString('base64') }),
    )
    writeFileSync(`${repository}/keys/${idOf(file)}`, file)
    rmSync(`${repository}/keys/${name}`)
  }
}
