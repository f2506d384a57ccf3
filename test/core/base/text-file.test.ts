// Tests the decoding of text files in the encodings that editors, shells and spreadsheets use.

import t from 'tap'
import { decodeTextFile } from '../../../core/base/text-file.ts'

const text = 'a: pä\nb: Ж\n'
const utf16 = (order: 'little' | 'big', bom: boolean): Uint8Array => {
  const bytes = Buffer.from(`${bom ? '\ufeff' : ''}${text}`, 'utf16le')
  return order === 'little' ? bytes : bytes.swap16()
}

const read = [
  ['UTF-8', Buffer.from(text)],
  ['UTF-8 with a byte order mark', Buffer.from(`\ufeff${text}`)],
  ['UTF-16 of Windows PowerShell', utf16('little', true)],
  ['UTF-16 with the high byte first', utf16('big', true)],
  ['UTF-16 without a mark', utf16('little', false)],
  ['UTF-16 without a mark, high byte first', utf16('big', false)],
  ['the line ends of old Macs', Buffer.from(text.replaceAll('\n', '\r'))],
] as const
for (const [name, bytes] of read) {
  t.test(`a file is decoded: ${name}`, async (t) => t.equal(decodeTextFile(bytes), text))
}

t.test(
  'empty files, one-character files and carriage returns inside lines are preserved',
  async (t) => {
    for (const same of ['', 'a', 'a\rb\n', 'a\r\nb\r\n', 'a \ufffd b']) {
      t.equal(decodeTextFile(Buffer.from(same)), same)
    }
  },
)

const refused = [
  [
    2,
    Buffer.from('a: 1\nb: p\xe4\n', 'latin1'),
    /^the byte 0xE4 is not valid UTF-8 \("ä" in Windows-1252/,
  ],
  [2, Buffer.from('\xef\xbf\xbd\n\x80', 'latin1'), /^the byte 0x80 is not valid UTF-8 \("€" in/],
  [2, Buffer.from('a\r\nb\xc3', 'latin1'), /^the byte 0xC3/],
  [3, Buffer.from('a: 1\n\nb\0c'), /^found a NUL byte: this is not a UTF-8 text file/],
  [1, Buffer.from('a\0b'), /^found a NUL byte/],
  [
    1,
    Buffer.from('\xff\xfe\0\0a\0\0\0', 'latin1'),
    /^UTF-32 is not supported: save the file as UTF-8/,
  ],
  [2, Buffer.from('\xff\xfea\0\n\0\x3d\xd8b\0', 'latin1'), /^incomplete UTF-16 character/],
] as const
for (const [line, bytes, message] of refused) {
  t.test(`${bytes.toString('hex')} is rejected with its line number`, async (t) => {
    t.throws(() => decodeTextFile(bytes), { message, detail: { line } })
  })
}
