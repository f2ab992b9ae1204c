//! Static sites: the files of a release, their URLs and their compressed variants.
