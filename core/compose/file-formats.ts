// Recognizes the files that only stand for their real content, and the files that hold credentials.

export type OpaqueFormat = 'lfs' | 'age' | 'sops'

/** sops writes each value in this form, in dotenv, YAML, JSON and INI files alike. */
export const sopsValues = /ENC\[AES256_GCM,data:[\w+/=]*,iv:[\w+/=]+,tag:[\w+/=]+,type:\w+\]/g

export function opaqueFormatOf(text: string): OpaqueFormat | undefined {
  if (/^version https:\/\/git-lfs\.github\.com\/spec\/v1\r?\n/.test(text)) return 'lfs'
  if (/^(age-encryption\.org\/v1\r?\n|\s*-----BEGIN AGE ENCRYPTED FILE-----)/.test(text))
    return 'age'
  return /mac"? *[:=] *"?ENC\[AES256_GCM,/.test(text) ? 'sops' : undefined
}

/** Recognizes the keys of PEM, OpenSSH, OpenPGP, age, PuTTY and WireGuard, also inside other files. */
export function hasPrivateKey(text: string): boolean {
  return /-----BEGIN [A-Z\d ]{0,20}PRIVATE KEY( BLOCK)?-----|AGE-SECRET-KEY-[A-Z\d-]{59}|^PuTTY-User-Key-File-|^PrivateKey *= *[\w+/]{43}=/m.test(
    text,
  )
}

/** Guesses whether only its owner could read a file before Git dropped the file's mode. */
export function isPrivateFile(path: string, text: string): boolean {
  return (
    /[./](key|p8|p12|pfx|jks|keystore|keytab|env|htpasswd|netrc|pgpass)$/i.test(path) ||
    hasPrivateKey(text)
  )
}
