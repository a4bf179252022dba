// The columns that the list of PersistentVolumes has for local volumes.
// @ts-check

import { state } from './dom.js';
import { ago, bytes } from './format.js';

/** @type {(row: any, name: string) => string | undefined} */
const annotation = (row, name) => row.object.metadata.annotations?.[`local.mesh.dev/${name}`];

/** @type {(name: string, key: string) => object} */
const timeColumn = (name, key) => ({
  name,
  text: (row) => (annotation(row, key) ? `${ago(annotation(row, key))} ago` : ''),
  sort: (row) => -Date.parse(annotation(row, key) ?? '') || Number.POSITIVE_INFINITY,
  least: 10,
  narrow: false,
});

/** Returns a volume's problems, and why it could not be recovered. @type {(row: any) => string} */
const problem = (row) => {
  const reason = annotation(row, 'unprotected');
  return [annotation(row, 'problem'), reason && `unprotected: ${reason}`].filter(Boolean).join('; ');
};

export const VOLUME_COLUMNS = [
  {
    name: 'Used',
    text: (row) => (annotation(row, 'used-bytes') ? bytes(Number(annotation(row, 'used-bytes'))) : ''),
    sort: (row) => Number(annotation(row, 'used-bytes') ?? -1),
    end: true,
    narrow: false,
  },
  timeColumn('Backup', 'last-backup'),
  timeColumn('Verified', 'last-verified'),
  {
    name: 'Problem',
    text: problem,
    cell: (row) => (problem(row) ? state(annotation(row, 'problem') ? 'bad' : 'wait', problem(row), problem(row)) : ''),
    widest: 60,
    grows: true,
  },
];

/** Upstream's columns that are left out to make room. */
export const HIDDEN_VOLUME_COLUMNS = ['Access Modes', 'VolumeAttributesClass', 'Reason'];
