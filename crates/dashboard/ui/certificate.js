// Reads the issuer, validity and DNS names of an X.509 certificate. Browsers have no API for that.
// Spec: https://www.rfc-editor.org/rfc/rfc5280#section-4.1
// @ts-check

const TAGS = { utcTime: 0x17, dnsName: 0x82, version: 0xa0, extensions: 0xa3 };

/** Object identifiers, as their encoded bytes. */
const OIDS = { commonName: '85,4,3', organization: '85,4,10', subjectAltName: '85,29,17' };

/** The longest certificate that is read, in base64 characters. */
const MAX_LENGTH = 100_000;

const textOf = ({ content }) => new TextDecoder().decode(content);

/** Splits a DER value into the values that it contains. */
function children({ content }) {
  const values = [];
  let offset = 0;

  while (offset < content.length) {
    const tag = content[offset];
    let length = content[offset + 1];
    offset += 2;

    // In the long form, the low bits count the bytes of the length.
    if (length >= 0x80) {
      const end = offset + length - 0x80;
      length = content.subarray(offset, end).reduce((sum, byte) => sum * 256 + byte, 0);
      offset = end;
    }
    if (length === undefined || offset + length > content.length) throw new RangeError('truncated value');

    values.push({ tag, content: content.subarray(offset, offset + length) });
    offset += length;
  }

  return values;
}

/** Returns the value of the attribute or extension with this identifier. */
function lookUp(entries, oid) {
  const fields = entries.map(children).find(([id]) => id.content.join() === oid);
  return fields?.at(-1);
}

function timeOf(value) {
  let digits = textOf(value);
  if (value.tag === TAGS.utcTime) digits = (digits < '50' ? '20' : '19') + digits;

  const [, year, month, day, hour, minute, second] = /^(\d{4})(..)(..)(..)(..)(..)Z$/.exec(digits) ?? [];
  return new Date(`${year}-${month}-${day}T${hour}:${minute}:${second}Z`).toISOString();
}

function nameOf(value) {
  const attributes = children(value).flatMap(children);
  const parts = [OIDS.organization, OIDS.commonName].map((oid) => lookUp(attributes, oid));
  return parts.filter(Boolean).map(textOf).join(' ');
}

function dnsNames(extensions) {
  const alternatives = extensions && lookUp(children(extensions).flatMap(children), OIDS.subjectAltName);
  if (!alternatives) return [];

  const names = children(alternatives).flatMap(children);
  return names.filter(({ tag }) => tag === TAGS.dnsName).map(textOf);
}

/** Parses the first certificate of a PEM file, without verifying it. Returns `null` if it is malformed. */
export function parseCertificate(pem) {
  const encoded = /-----BEGIN CERTIFICATE-----([^-]*)-----END/.exec(pem)?.[1];
  if (!encoded || encoded.length > MAX_LENGTH) return null;

  try {
    const [certificate] = children({ content: Uint8Array.from(atob(encoded), (character) => character.charCodeAt(0)) });
    const fields = children(children(certificate)[0]).filter(({ tag }) => tag !== TAGS.version);
    const [, , issuer, validity, subject] = fields;
    const [notBefore, notAfter] = children(validity);

    return {
      issuer: nameOf(issuer),
      isSelfSigned: issuer.content.join() === subject.content.join(),
      notBefore: timeOf(notBefore),
      notAfter: timeOf(notAfter),
      names: dnsNames(fields.find(({ tag }) => tag === TAGS.extensions)),
    };
  } catch {
    return null;
  }
}

/** Returns whether one of the names, which may be wildcards, matches the host. */
export function covers(names, host) {
  const wildcard = host.replace(/^[^.]+/, '*');
  return names.some((name) => [host, wildcard].includes(name.toLowerCase()));
}
