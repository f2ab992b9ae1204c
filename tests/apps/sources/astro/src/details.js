export default "Details of edition-1";
